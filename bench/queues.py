"""Job queues: the cost of a backlog."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass

from .loading import load_lines
from .observing import median
from .pairs import spread
from .processes import Node, Sandbox, start_replicas
from .report import Row, row, shown
from .settling import settle
from .wire import RedisLine, pipeline

CPU_TARGET, STREAM_TARGET = 1.5, 2.0
JOB = "x" * 1000
JOBS_PER_PUSH = 200
SETTLE_S = 3.0
"""Each run includes this time, in which nodes confirm its pops and compact."""
Commands = Sequence[tuple[bytes, int]]
"""Encoded commands, each with the number of lines of its reply."""
PUSH = pipeline([f"LPUSH jobs {JOB}"])
PUSH_AND_POP = (PUSH, 1), (pipeline(["BRPOP jobs 10"]), 5)
TWO_SETS = [(pipeline([f"SET {key} {JOB}"]), 1) for key in "ab"]
ENTRY, ENTRIES_PER_LINE = "x" * 100, 1000
XADD = pipeline([f"XADD events * job {ENTRY}"])
XREADGROUP = pipeline(["XREADGROUP GROUP g ada COUNT 1 STREAMS events >"])
THREE_SETS = [(pipeline([f"SET {key} {ENTRY}"]), 1) for key in "abc"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How many jobs wait, and how many pass through the queue in each turn."""

    backlog: int = 1_000_000
    turns: int = 5
    jobs: int = 1000


QUICK = Plan(backlog=1000, turns=1, jobs=50)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure three durable replicas."""
    nodes = start_replicas(sandbox)
    for backlog in sorted({10, plan.backlog}):
        yield from _cost(nodes, backlog, plan)
        yield _stream_cost(nodes, backlog, plan)


def _cost(nodes: list[Node], backlog: int, plan: Plan) -> Iterator[Row]:
    """Fill the queue, and compare the CPU time of a job with that of two SETs."""
    with closing(RedisLine(nodes[0].redis)) as line:
        [length] = line.succeed(pipeline(["LLEN jobs"]), 1)
        for left in range(backlog - int(length[1:]), 0, -JOBS_PER_PUSH):
            jobs = f" {JOB}" * min(left, JOBS_PER_PUSH)
            line.succeed(pipeline([f"LPUSH jobs{jobs}"]), 1)
    settle(nodes)
    queue_ms, sets_ms = [], []
    for _ in range(plan.turns):
        queue_ms.append(_cpu_ms(nodes, PUSH_AND_POP, plan.jobs))
        sets_ms.append(_cpu_ms(nodes, TWO_SETS, plan.jobs))
    ratios = [one / other for one, other in zip(queue_ms, sets_ms, strict=True)]
    yield row(
        f"queues.cpu_{backlog}",
        f"CPU of LPUSH and BRPOP of 1 kB, one connection, {backlog} jobs waiting",
        median(ratios),
        unit=" x two SETs",
        at_most=CPU_TARGET,
        besides=f"{spread(ratios)}; {shown(median(queue_ms))} ms against "
        f"{shown(median(sets_ms))} ms, three replicas together",
        samples={"queue_ms": queue_ms, "sets_ms": sets_ms},
    )
    sizes = [node.rss_bytes() / 2**20 for node in nodes]
    yield row(
        f"queues.memory_{backlog}",
        f"memory of the largest node, {backlog} jobs waiting",
        max(sizes),
        unit=" MiB",
        besides=f"the primary first: {', '.join(map(shown, sizes))}",
    )


def _stream_lines(count: int) -> Iterator[str]:
    """Yield the bulk load of a stream; an XADD for each entry would take far longer."""
    for at in range(0, count, ENTRIES_PER_LINE):
        numbers = range(at + 1, min(at + ENTRIES_PER_LINE, count) + 1)
        entries = [[f"{number}-0", ["job", ENTRY]] for number in numbers]
        line = {"key": "events", "kind": "stream", "offset": at, "value": entries}
        yield json.dumps(line) + "\n"


def _stream_cost(nodes: list[Node], backlog: int, plan: Plan) -> Row:
    """Fill a stream, and compare the CPU time of an entry with that of three SETs."""
    load_lines(nodes[0], _stream_lines(backlog), at_once=1)
    with closing(RedisLine(nodes[0].redis)) as line:
        line.succeed(pipeline(["XGROUP CREATE events g 0"]), 1)
    settle(nodes)
    stream_ms, sets_ms = [], []
    for _ in range(plan.turns):
        before = sum(node.cpu_s() for node in nodes)
        with closing(RedisLine(nodes[0].redis)) as line:
            for _ in range(plan.jobs):
                line.succeed(XADD, 2)
                entry = line.succeed(XREADGROUP, 13)[7].decode()
                line.succeed(pipeline([f"XACK events g {entry}"]), 1)
        time.sleep(SETTLE_S)
        spent_s = sum(node.cpu_s() for node in nodes) - before
        stream_ms.append(1000 * spent_s / plan.jobs)
        sets_ms.append(_cpu_ms(nodes, THREE_SETS, plan.jobs))
    ratios = [one / other for one, other in zip(stream_ms, sets_ms, strict=True)]
    return row(
        f"queues.stream_cpu_{backlog}",
        f"CPU of XADD, XREADGROUP and XACK, one connection, {backlog} entries waiting",
        median(ratios),
        unit=" x three SETs",
        at_most=STREAM_TARGET,
        besides=f"{spread(ratios)}; {shown(median(stream_ms))} ms against "
        f"{shown(median(sets_ms))} ms, three replicas together",
        samples={"stream_ms": stream_ms, "sets_ms": sets_ms},
    )


def _cpu_ms(nodes: list[Node], commands: Commands, times: int) -> float:
    """Return the CPU time of all nodes for one round of commands at the first node."""
    before = sum(node.cpu_s() for node in nodes)
    with closing(RedisLine(nodes[0].redis)) as line:
        for command, lines in list(commands) * times:
            line.succeed(command, lines)
    time.sleep(SETTLE_S)
    return 1000 * (sum(node.cpu_s() for node in nodes) - before) / times
