"""
What it costs to count the keys of a durable node, and to remove them all.

Writes and removals are measured until compaction has ended, since it is a part of them.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass

from .load import key_name
from .loading import bulk_load
from .observing import median
from .processes import Node, RunFailed, Sandbox, start_node, status
from .report import Row, row, shown
from .wire import RedisLine, pipeline

COUNT_TARGET = 2.0
REMOVAL_TARGET = 0.7
FEW_KEYS = 1000
PIPELINE = 100
WAIT_S = 900.0
POLL_S = 0.25
VALUE = "x" * 100


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    counted: int = 1_000_000
    removed: int = 200_000
    turns: int = 5
    calls: int = 200
    """Of a command that counts, in each turn."""
    judged: bool = True


QUICK = Plan(counted=10_000, removed=5000, turns=1, calls=20, judged=False)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure each on new durable nodes."""
    yield from _counts(sandbox, plan)
    yield from _removals(sandbox, plan)


def _counts(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    nodes = {keys: start_node(sandbox) for keys in (plan.counted, FEW_KEYS)}
    for keys, node in nodes.items():
        bulk_load(node, map(key_name, range(keys)))
        until_compacted(node, keys)
    for command in "DBSIZE", "INFO":
        turns = [
            [_count_us(node, command, keys, plan.calls) for keys, node in nodes.items()]
            for _ in range(plan.turns)
        ]
        many_us, few_us = map(median, zip(*turns, strict=True))
        yield row(
            f"keyspace.{command.lower()}",
            f"CPU time of {command} with {plan.counted} keys",
            median([many / few for many, few in turns]),
            unit=f" x {FEW_KEYS} keys",
            at_most=COUNT_TARGET,
            judged=plan.judged,
            besides=f"{shown(many_us)} us against {shown(few_us)} us",
            samples={"us": turns},
        )
    for node in nodes.values():
        node.kill()


def _count_us(node: Node, command: str, keys: int, calls: int) -> float:
    """Return the node's CPU time for a command whose reply names its ``keys``."""
    wanted = b":%d" % keys if command == "DBSIZE" else b"db0:keys=%d," % keys
    with closing(RedisLine(node.redis, WAIT_S)) as line:
        before = node.cpu_s()
        for _ in range(calls):
            line.send(pipeline([command]))
            if wanted not in (reply := line.read_text()):
                raise RunFailed(
                    f"{command} does not count {keys} keys: {reply[-99:]!r}"
                )
        return (node.cpu_s() - before) / calls * 1e6


def _removals(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    node, keys = start_node(sandbox), plan.removed
    began = time.monotonic()
    written_s = _write(node, keys)
    took_s = time.monotonic() - began
    with closing(RedisLine(node.redis, WAIT_S)) as line:
        replied_s = _cpu_s(node, lambda: line.succeed(pipeline(["FLUSHDB"]), 1))
    removed_s = replied_s + _cpu_s(node, lambda: until_compacted(node, 0))
    more = f"; {shown(replied_s / keys * 1e6)} us until the reply"
    yield _removal("flush", "FLUSHDB", (removed_s, written_s), plan, more)
    node.kill()

    node, expires = start_node(sandbox), time.time() + 2 * took_s + 2
    written_s = _write(node, keys, expires)
    time.sleep(max(expires - time.time(), 0))
    removed_s = _cpu_s(node, lambda: until_compacted(node, 0))
    yield _removal("expiry", "the expiry", (removed_s, written_s), plan)
    node.kill()


def _removal(
    name: str, what: str, cpu_s: tuple[float, float], plan: Plan, more: str = ""
) -> Row:
    removed_us, written_us = (seconds / plan.removed * 1e6 for seconds in cpu_s)
    return row(
        f"keyspace.{name}",
        f"CPU time of {what} of {plan.removed} keys",
        removed_us / written_us,
        unit=" x writing them",
        at_most=REMOVAL_TARGET,
        judged=plan.judged,
        besides=f"{shown(removed_us)} us a key against {shown(written_us)} us{more}",
        samples={"cpu_s": cpu_s},
    )


def _write(node: Node, keys: int, expires: float = 0) -> float:
    """Write new keys in scattered order; return the node's CPU seconds."""
    # An odd factor permutes the numbers.
    names = [key_name(number * 2654435761 % 2**32) for number in range(keys)]

    def write() -> None:
        with closing(RedisLine(node.redis, WAIT_S)) as line:
            for at in range(0, keys, PIPELINE):
                # Not PXAT: it costs more than the options that applications send.
                life_ms = max((expires - time.time()) * 1000, 1)
                options = f"PX {life_ms:.0f}" if expires else ""
                some = [f"SET {k} {VALUE} {options}" for k in names[at : at + PIPELINE]]
                line.succeed(pipeline(some), len(some))
        until_compacted(node, keys, expires - time.time() if expires else WAIT_S)

    return _cpu_s(node, write)


def _cpu_s(node: Node, work: Callable[[], object]) -> float:
    before = node.cpu_s()
    work()
    return node.cpu_s() - before


def until_compacted(node: Node, versions: int, within_s: float = WAIT_S) -> None:
    """Wait until the node stores so many versions, and none of them has a past."""
    with node.client() as client:

        def compacted() -> bool | None:
            found = status(client)
            is_settled = found.floor == found.version_vector
            return (is_settled and found.versions == versions) or None

        node.until("end of compaction", compacted, within_s=within_s, every_s=POLL_S)
