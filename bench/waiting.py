"""
Applications that wait for each reply, at the primary of three nodes and at one Redis.

Each server has a client of its own.  Short rounds alternate, and each rate is compared
with that of Redis with ``appendfsync everysec`` in the same turn.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from importlib.util import find_spec

from twisted_kvs.core.formats.protocol import LAST_RELEASE

from .alternatives import start_redis, unpack_release
from .observing import cpu_s, median
from .pairs import spread
from .processes import Node, RunFailed, Sandbox, primary_first, start_replicas
from .report import Row, row, shown, without
from .wire import get_request

LOADS = {
    "set": ("SETs", 0.18),
    "celery": ("Celery's jobs", 0.25),
    "bullmq": ("BullMQ's jobs", 0.1),
    "django": ("Django's pages", 0.8),
}
"""What each load counts, and its target with early answers."""
SERVERS = {
    "always": "Redis with always",
    "release": f"release {LAST_RELEASE}",
    "default": "by default",
    "early": "KVS_REDIS_COMMIT_MS=50",
}
ANSWERS, FALLBACKS = "kvs_early_answers_total", "kvs_early_fallbacks_total"
ROUND_MIN = 20
"""With fewer jobs, a round would mostly wait for its last one."""
LATE_S = 0.15
"""Commits and pushes that follow a round must not slow down the next server."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Which loads to measure, and how long."""

    loads: tuple[str, ...] = tuple(LOADS)
    warm_s: float = 60.0
    """With early answers, whose gain must last.  Other servers get a twentieth."""
    turns: int = 7
    seconds: float = 1.0


QUICK = Plan(warm_s=0.5, turns=1, seconds=0.2)


class _Client:
    """A process of ``waiting_client`` at the first of some nodes."""

    def __init__(self, load: str, nodes: list[Node], round_s: float) -> None:
        assert nodes[0].redis is not None
        arguments = ["-m", "bench.waiting_client", load, nodes[0].redis.name]
        self.process = nodes[0].sandbox.spawn(arguments, piped=True)
        self._nodes, self._round_s, self._count = nodes, round_s, ROUND_MIN
        self.warm_rates: list[float] = []
        self.rates: list[float] = []
        self.cpu_us: list[float] = []

    def warm_up(self, seconds: float) -> None:
        self._round()  # Waits for the start of the process and its worker.
        until = time.monotonic() + seconds
        while not self.warm_rates or time.monotonic() < until:
            self.warm_rates.append(self._round())
        time.sleep(LATE_S)

    def take_turn(self) -> None:
        count, before = self._count, self._cpu_s()
        self.rates.append(self._round())
        time.sleep(LATE_S)
        self.cpu_us.append(1e6 * (self._cpu_s() - before) / count)

    def _cpu_s(self) -> float:
        # Lua processes count, but not the short-lived child that rewrites Redis's log.
        pids = (node.pids() if node.directory else [node.pid] for node in self._nodes)
        return sum(cpu_s(pid) for some in pids for pid in some)

    def _round(self) -> float:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(b"%d\n" % self._count)
        self.process.stdin.flush()
        if not (rate := self.process.stdout.readline()):
            raise RunFailed(f"the client has ended: {self.process.args!r}")
        self._count = max(int(float(rate) * self._round_s), ROUND_MIN)
        return float(rate)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one load after the other at the same servers."""
    servers = {sync: [start_redis(sandbox, sync)] for sync in ("everysec", "always")}
    servers["release"] = start_replicas(sandbox, installation=unpack_release(sandbox))
    servers["default"] = start_replicas(sandbox)
    # Last, so that the turns follow its long warm-up at once.
    servers["early"] = start_replicas(sandbox, settings={"KVS_REDIS_COMMIT_MS": "50"})
    for load in plan.loads:
        if load == "set" or (find_spec(load) and find_spec("redis")):
            yield from _compare(sandbox, load, servers, plan)
        else:
            yield without(f"waiting.{load}", LOADS[load][0], f"{load} or redis-py")


def _compare(
    sandbox: Sandbox, load: str, servers: dict[str, list[Node]], plan: Plan
) -> Iterator[Row]:
    before = _writes(servers["early"][0])
    clients = {name: _Client(load, one, plan.seconds) for name, one in servers.items()}
    for name, client in clients.items():
        client.warm_up(plan.warm_s if name == "early" else plan.warm_s / 20)
    for client in [*clients.values()] * plan.turns:
        client.take_turn()
    for name, nodes in servers.items():
        sandbox.end(clients[name].process)
        if primary_first(nodes)[0] is not nodes[0]:
            raise RunFailed(f"the primary has changed: {load}, {SERVERS[name]}")
    for name in SERVERS:
        yield _rate(load, name, clients[name], clients["everysec"].rates)
    writes = _writes(servers["early"][0]) - before
    yield row(
        f"waiting.{load}_fallbacks",
        f"{LOADS[load][0]}, writes that fell back to waiting",
        100 * (1 - writes[ANSWERS] / max(writes.total(), 1)),
        unit=" %",
        besides=", ".join(f"{series} {count}" for series, count in writes.items()),
    )


def _rate(load: str, name: str, client: _Client, everysec: list[float]) -> Row:
    what, target = LOADS[load]
    ratios = [one / other for one, other in zip(client.rates, everysec, strict=True)]
    return row(
        f"waiting.{load}_{name}",
        f"{what}, {SERVERS[name]}",
        median(ratios),
        unit=" x everysec",
        at_least=target if name == "early" else None,
        besides=f"{spread(ratios)}; {shown(median(client.rates))}/s against "
        f"{shown(median(everysec))}/s; CPU {shown(median(client.cpu_us))} us; "
        f"{shown(median(client.warm_rates[-5:]))}/s at the end of the warm-up",
        samples={
            "rates": client.rates,
            "everysec": everysec,
            "cpu_us": client.cpu_us,
            "warm_rates": client.warm_rates,
        },
    )


def _writes(primary: Node) -> Counter[str]:
    """Return the early answers so far, and the fallbacks for each reason."""
    with primary.client() as client:
        lines = client.succeed(get_request("/metrics")).body.decode().splitlines()
    found = (x.rsplit(" ", 1) for x in lines if x.startswith((ANSWERS, FALLBACKS)))
    return Counter({series: int(float(count)) for series, count in found})
