"""How long a list command at its limits keeps a node from answering other clients."""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from .observing import median
from .processes import Node, Sandbox, start_node
from .report import Row, row, shown
from .wire import Client, RedisLine, get_request, pipeline

HOLD_TARGET_MS = 50.0
SHRINK = 0.85
"""A refused command is tried again with this share of its elements."""
PROBE, PROBE_S = get_request("/health/live"), 0.003
COMMANDS = (
    "RPUSH other{elements}",
    "RPUSHX long{elements}",
    "LRANGE long 1 {count}",
    "LPOS long {element} COUNT 0 MAXLEN {count}",
    "LINSERT long BEFORE missing x",
    "LPOP long {count}",
    "LREM long {count} {element}",
    "LTRIM long {count} -1",
    "RENAME short other",
    "SORT short ALPHA",
)
"""The list "long" exceeds the limits, and "short" has ``count`` elements."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Element sizes in bytes, each with a length that no command may go through."""

    lengths: tuple[tuple[int, int], ...] = (
        (20, 30_000),
        (1000, 4000),
        (10_000, 500),
        (100_000, 100),
    )
    turns: int = 3


QUICK = Plan(lengths=((1000, 100),), turns=1)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one durable node."""
    node = start_node(sandbox)
    for size, length in plan.lengths:
        with closing(RedisLine(node.redis)) as line:
            lists = _Lists(node, line, "x" * size, length)
            _run(line, "DEL long short")
            holds_ms = {
                command.split()[0]: lists.at_limit(command, plan.turns)
                for command in COMMANDS
            }
        yield row(
            f"list_limits.hold_{size}",
            f"longest list command at its limit, elements of {size} bytes",
            max(holds_ms.values()),
            unit=" ms CPU",
            at_most=HOLD_TARGET_MS,
            besides=", ".join(f"{name} {shown(ms)}" for name, ms in holds_ms.items()),
        )


@dataclass
class _Lists:
    """The lists of one node, whose elements are all equal."""

    node: Node
    line: RedisLine
    element: str
    length: int

    def at_limit(self, command: str, turns: int) -> float:
        """Return the median hold of a command with the most elements that it takes."""
        count, holds_ms = self.length, list[float]()
        while len(holds_ms) < turns:
            _run(self.line, "DEL other")
            self._resize("long", self.length + 1)
            if "short" in command:
                self._resize("short", count)
            elements = f" {self.element}" * count * ("elements" in command)
            text = command.format(count=count, element=self.element, elements=elements)
            reply, hold_ms = self._hold(text)
            if reply.startswith(b"-") and "missing" not in command and count > 1:
                count = int(count * SHRINK)
            else:
                holds_ms.append(hold_ms)
        return median(holds_ms)

    def _resize(self, key: str, length: int) -> None:
        lacking = length - int(_run(self.line, f"LLEN {key}")[1:])
        if lacking > 0:
            _run(self.line, f"RPUSH {key}" + f" {self.element}" * lacking)
        _run(self.line, f"LTRIM {key} 0 {length - 1}")

    def _hold(self, command: str) -> tuple[bytes, float]:
        """Run a command; return the event loop's most CPU time between two probes."""
        pid, longest_ns = self.node.pid, 0
        used = Path(f"/proc/{pid}/task/{pid}/schedstat")
        with Client(self.node.address) as other, ThreadPoolExecutor(1) as pool:
            other.succeed(PROBE)
            after = int(used.read_text().split()[0])
            running, is_done = pool.submit(_run, self.line, command), False
            while not is_done:
                is_done = running.done()
                time.sleep(PROBE_S)
                other.succeed(PROBE)
                before, after = after, int(used.read_text().split()[0])
                longest_ns = max(longest_ns, after - before)
            return running.result(), longest_ns / 1e6


def _run(line: RedisLine, command: str) -> bytes:
    """Run a command, and return the first line of its reply."""
    line.send(pipeline([command, "PING"]))
    [first] = line.read(1)
    while line.read(1) != [b"+PONG"]:
        pass
    return first
