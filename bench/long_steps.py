"""What very large calls of job queues and caches take, and what others notice."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field
from importlib.util import find_spec
from itertools import cycle
from pathlib import Path
from shutil import rmtree
from threading import Event
from typing import NamedTuple

from .observing import cpu_s, percentile, rss_bytes
from .processes import (
    Node,
    NotInstalled,
    RunFailed,
    Sandbox,
    primary_first,
    start_replicas,
)
from .report import Row, row, shown
from .wire import RedisLine, key_path, pipeline, put_request

CALLS = {
    "add": "BullMQ adds {:,} jobs at once",
    "drain": "BullMQ drains {:,} jobs",
    "empty": "RQ empties a queue of {:,} jobs",
    "flush": "a script flushes {:,} keys",
}
CALL_S, SETTLE_S, PROBE_S = 900.0, 5.0, 0.02


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The size of each call."""

    sizes: Mapping[str, int] = field(
        default_factory=lambda: {
            "add": 3000,
            "drain": 30_000,
            "empty": 100_000,
            "flush": 500_000,
        }
    )


QUICK = Plan(sizes={"add": 500, "drain": 1000, "empty": 1000, "flush": 5000})


class _Outcome(NamedTuple):
    seconds: float
    cpu_s: float
    """Of all nodes and their Lua processes, until ``SETTLE_S`` after the reply."""
    added_mib: float
    http_s: list[float]
    redis_s: list[float]


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Make each call at a new cluster of three."""
    for library in "bullmq", "rq":
        if find_spec(library) is None:
            raise NotInstalled(library)
    for name, size in plan.sizes.items():
        found, what = _call(sandbox, name, size), CALLS[name].format(size)
        figures: dict[str, object] = {
            "reply_s": found.seconds,
            "http_ms": 1000 * max(found.http_s),
            "added_mib": found.added_mib,
        }
        yield row(
            f"long_steps.{name}",
            f"p99 of other keys while {what}",
            1000 * percentile(sorted(found.redis_s), 99),
            unit=" ms",
            at_most=100,
            besides=f"longest {1000 * max(found.redis_s):.0f} ms, over HTTP "
            f"{1000 * max(found.http_s):.0f} ms; reply after {shown(found.seconds)} s, "
            f"CPU {shown(found.cpu_s)} s, primary +{found.added_mib:.0f} MiB",
            samples=figures,
        )


def _call(sandbox: Sandbox, name: str, size: int) -> _Outcome:
    nodes = start_replicas(sandbox)
    assert nodes[-1].redis is not None
    arguments = ["-m", "bench.long_jobs", nodes[-1].redis.name, name, str(size)]
    caller = sandbox.spawn(arguments, piped=True)
    assert caller.stdout is not None
    caller.stdout.readline()
    time.sleep(SETTLE_S)
    failovers, primary = _failovers(nodes), primary_first(nodes)[0]
    before_s, before_bytes, ended = sum(map(_cpu_s, nodes)), _memory(primary), Event()
    with ThreadPoolExecutor(7) as pool:
        memory = pool.submit(_repeat, lambda: _memory(primary), ended)
        http = [pool.submit(_ask_http, node, ended) for node in nodes]
        redis = [pool.submit(_ask_redis, node, ended) for node in nodes]
        try:
            began = time.monotonic()
            sandbox.output(caller, CALL_S)
            seconds = time.monotonic() - began
            time.sleep(SETTLE_S)
        finally:
            ended.set()
    spent_s = sum(map(_cpu_s, nodes)) - before_s
    if _failovers(nodes) != failovers:
        raise RunFailed(f"the primary has changed during the call {name}")
    for node in nodes:
        node.kill()
        rmtree(node.directory or "")
    return _Outcome(
        seconds,
        spent_s,
        (max(memory.result()) - before_bytes) / 2**20,
        [one for future in http for one in future.result()],
        [one for future in redis for one in future.result()],
    )


def _failovers(nodes: list[Node]) -> list[str]:
    """Return the lines of the logs in which a node has become the primary."""
    lines = (line for node in nodes for line in node.process.log_text.splitlines())
    return [line for line in lines if "is now the primary" in line]


def _cpu_s(node: Node) -> float:
    """Return the CPU time of a node and its Lua processes, also the ended ones."""
    fields = Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()
    ended_s = (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
    return ended_s + sum(map(cpu_s, node.pids()))


def _memory(node: Node) -> float:
    total = 0
    for pid in node.pids():
        with suppress(OSError):  # A Lua process has just ended.
            total += rss_bytes(pid)
    return total


def _repeat(sample: Callable[[], float], ended: Event) -> list[float]:
    samples = [sample()]
    while not ended.wait(PROBE_S):
        samples.append(sample())
    return samples


def _time(ask: Callable[[], object]) -> float:
    began = time.monotonic()
    ask()
    return time.monotonic() - began


def _ask_http(node: Node, ended: Event) -> list[float]:
    request = put_request(key_path(f"http{node.address.port}"), "v")
    with node.client() as client:
        return _repeat(lambda: _time(lambda: client.succeed(request)), ended)


def _ask_redis(node: Node, ended: Event) -> list[float]:
    """Time a write and a read in turns."""
    commands = cycle([pipeline([f"{one} other{node.pid}"]) for one in ("INCR", "TTL")])
    with closing(RedisLine(node.redis)) as line:
        return _repeat(lambda: _time(lambda: line.succeed(next(commands), 1)), ended)
