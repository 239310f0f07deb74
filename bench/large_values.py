"""How long other clients wait while values of 16 MiB are written."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass

from .observing import cpu_s, median, percentile, rss_bytes
from .processes import Node, Sandbox, start_node, start_replicas
from .report import Row, row
from .wire import RedisLine, pipeline

VALUE_BYTES = 16 * 2**20
TARGET_MS = 100
PAUSE_S = 0.005
OTHERS = {"GET": "GET missing", "SET": "SET small 1"}
"""The commands of the other clients; each has a reply of one line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How many large values are written, one after the other, to four keys."""

    writes: int = 20


QUICK = Plan(writes=8)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one durable node, then the primary of three replicas."""
    yield from _rows([start_node(sandbox)], plan)
    yield from _rows(start_replicas(sandbox), plan)


def _rows(nodes: list[Node], plan: Plan) -> Iterator[Row]:
    node, count = nodes[0], len(nodes)
    contents = os.urandom(VALUE_BYTES), os.urandom(VALUE_BYTES // 2).hex().encode()
    commands = [
        b"*3\r\n$3\r\nSET\r\n$1\r\n%d\r\n$%d\r\n%b\r\n" % (key, VALUE_BYTES, content)
        # More keys than a node caches.
        for key, content in enumerate(contents * 2)
    ]
    with closing(RedisLine(node.redis)) as line:
        line.succeed(pipeline(["SETNX primary found"]), 1)
    before_s = cpu_s(node.pid)
    with ThreadPoolExecutor(1 + len(OTHERS)) as pool:
        writing = pool.submit(_write, node, commands * (plan.writes // len(commands)))
        others = {n: pool.submit(_ask, node, one, writing) for n, one in OTHERS.items()}
    spent_ms = (cpu_s(node.pid) - before_s) / plan.writes * 1000
    memory = rss_bytes(node.pid) / 2**20
    for one in nodes:
        one.stop()
    yield row(
        f"large.write_{count}",
        f"a SET of 16 MiB, replicas: {count}",
        median(writing.result()),
        unit=" ms",
        besides=f"{spent_ms:.0f} ms of CPU at its node, which has {memory:.0f} MiB",
        samples={"memory_mib": memory},
    )
    for name, asking in others.items():
        waits = sorted(asking.result())
        yield row(
            f"large.{name.lower()}_{count}",
            f"longest wait of a small {name} meanwhile, replicas: {count}",
            waits[-1],
            unit=" ms",
            at_most=TARGET_MS,
            besides=f"95 % within {percentile(waits, 95):.0f} ms",
            samples={"p95_ms": percentile(waits, 95)},
        )


def _write(node: Node, commands: list[bytes]) -> list[float]:
    with closing(RedisLine(node.redis)) as line:
        return [_wait_ms(line, command) for command in commands]


def _ask(node: Node, command: str, writing: Future[list[float]]) -> list[float]:
    """Repeat a command until the large writes have ended; return each wait in ms."""
    waits = []
    with closing(RedisLine(node.redis)) as line:
        while not writing.done():
            waits.append(_wait_ms(line, pipeline([command])))
            time.sleep(PAUSE_S)
    return waits


def _wait_ms(line: RedisLine, command: bytes) -> float:
    began = time.monotonic()
    line.succeed(command, 1)
    return (time.monotonic() - began) * 1000
