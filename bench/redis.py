"""
Commands per second of a node's port for Redis clients, against HTTP and against Redis.

Short runs alternate; a ratio is that of two runs of the same turn, and the median of
the ratios counts.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace

from .alternatives import installed, start_redis
from .load import Order, Outcome, write_requests
from .observing import median
from .processes import Node, RunFailed, Sandbox
from .redis_hop import measure_hop
from .report import Row, row, without
from .wire import Client, RedisReader

CONNECTIONS = 32
PIPELINED = 16
TARGETS = {
    ("GET", "http"): 3.0,
    ("GET", "redis"): 0.7,
    ("PUT", "http"): 1.0,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 7
    seconds: float = 1.5


QUICK = Plan(turns=2, seconds=0.5)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure; the rows are known at the end."""
    listens = sandbox.address()
    node = Node(
        sandbox,
        sandbox.address(),
        sandbox.directory / "node",
        settings={"KVS_REDIS_LISTEN": f"tcp:{listens.port}:interface={listens.host}"},
    ).start()
    node.ready()
    order = Order(
        address=listens,
        pids=[node.pid],
        kind="Redis GET",
        connections=CONNECTIONS,
        seconds=plan.seconds,
    )
    orders = {"node": order, "http": replace(order, address=node.address, kind="GET")}
    if installed("Redis"):
        [other] = start_redis(sandbox)
        orders["redis"] = replace(order, address=other.address, pids=[other.pid])
    for name in orders.keys() - {"http"}:
        with Client(orders[name].address, RedisReader) as client:
            put = replace(orders[name], kind="Redis PUT")
            for request in write_requests(put, random.Random(0)):
                client.ask(request)
    cases = _cases(orders)
    outcomes: dict[tuple[str, str, int], list[Outcome]] = {case: [] for case in cases}
    for turn in range(plan.turns):
        for case, each in cases.items():
            outcome = sandbox.load(replace(each, seed=turn))()
            if set(outcome.statuses) != {"200"}:
                raise RunFailed(f"{case}: statuses {outcome.statuses}, want 200 only")
            outcomes[case].append(outcome)
    node.stop()
    for (name, kind, pipelined), mine in outcomes.items():
        if name == "node":
            for other_name in ("http", "redis"):
                if theirs := outcomes.get((other_name, kind, pipelined)):
                    yield _row(other_name, kind, pipelined, mine, theirs)
    if not installed("Redis"):
        yield without("redis", "GET and SET, Redis", "Redis")
    yield from measure_hop(sandbox, turns=plan.turns // 2, seconds=plan.seconds)


def _cases(orders: dict[str, Order]) -> dict[tuple[str, str, int], Order]:
    """Return what to run: by store, kind of request, and commands sent together."""
    return {
        (name, kind, pipelined): replace(
            order, kind=order.kind.replace("GET", kind), pipelined=pipelined
        )
        for pipelined in (1, PIPELINED)
        for kind in ("GET", "PUT")
        for name, order in orders.items()
        if pipelined == 1 or name != "http"
    }


def _row(
    other: str, kind: str, pipelined: int, mine: list[Outcome], theirs: list[Outcome]
) -> Row:
    ratios = [a.per_s / b.per_s for a, b in zip(mine, theirs, strict=True)]
    by_cpu = [b.cpu_us / a.cpu_us for a, b in zip(mine, theirs, strict=True)]
    command, than = ("GET", "GET") if kind == "GET" else ("SET", "PUT")
    than = f"HTTP {than}" if other == "http" else "Redis"
    together = f", {pipelined} together" if pipelined > 1 else ""

    def spoken(outcomes: list[Outcome]) -> str:
        per_s = median([one.per_s * pipelined for one in outcomes])
        cpu_us = median([one.cpu_us / pipelined for one in outcomes])
        return f"{per_s:.0f}/s with {cpu_us:.1f} us of CPU time each"

    return row(
        f"redis.{command.lower()}_{pipelined}_{other}",
        f"{command}{together}, {CONNECTIONS} connections",
        median(ratios),
        unit=f" x {than}",
        at_least=TARGETS.get((kind, other)) if pipelined == 1 else None,
        besides=(
            f"{spoken(mine)}; {than}: {spoken(theirs)}; "
            f"{median(by_cpu):.2f} by CPU time"
        ),
        samples={"ratios": ratios, "by_cpu": by_cpu},
    )
