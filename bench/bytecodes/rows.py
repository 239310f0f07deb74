"""
The bytecodes of an operation at three replicas, beside those of the last release.

CPU times of one operation differ by several percent between runs, even on a quiet
machine, so they hide a small regression.  Counts of bytecodes repeat on any machine.
They leave out C code (SQLite, msgspec, hashes), the kernel and the Lua process, so a
gain must be confirmed by CPU time.
"""

from __future__ import annotations

import errno
import os
import socket
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from ..alternatives import installation_of, release_wheel
from ..processes import OURS, Installation, RunFailed, Sandbox
from ..report import Row, row
from .cases import CASES, Size, count_case
from .counter import MONITORING, Count

PARTS = tuple(CASES)
BREAKDOWNS = "module", "function"
DEARER_MAX = 1.02
LISTED_MAX = 40
"""The modules or functions that get a row."""
_CLAIMED_PORT = 18080
"""Just below the ports of a sandbox."""

_Nodes = Sequence[Sequence[Count]]
"""The counts of each node, the primary first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to count, and beside what."""

    parts: tuple[str, ...] = PARTS
    checkout: Path | None = None
    """What ``--against`` names; None: the last release."""
    by: str | None = None
    """One of ``BREAKDOWNS``; None: only the totals."""
    size: Size = field(default_factory=Size)


QUICK = Plan(
    parts=("get", "put-32", "set-other"), size=Size(keys=500, warm_s=0.05, seconds=0.1)
)


class _Sum(NamedTuple):
    """Of some functions, for one operation."""

    by_node: list[float]
    calls: float

    @property
    def bytecodes(self) -> float:
        return sum(self.by_node)

    def __str__(self) -> str:
        by_node = " + ".join(f"{one:.0f}" for one in self.by_node)
        return f"{self.bytecodes:.0f} ({by_node}) in {self.calls:.1f} calls"


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Count one case on each core at a time; other load does not change a count."""
    if MONITORING is None:
        yield Row(
            name="bytecodes",
            what="bytecodes of each operation",
            measured="-",
            value=None,
            besides="counting needs sys.monitoring, which came with Python 3.12",
        )
        return
    other = installation_of(sandbox, plan.checkout or release_wheel())
    cores = sorted(os.sched_getaffinity(0))

    def take_core() -> None:
        # Nodes inherit it.  They take turns, which is far quicker within one core.
        os.sched_setaffinity(0, [cores.pop()])

    # The sandboxes end first: that ends the threads if the run is interrupted.
    with (
        ThreadPoolExecutor(len(cores), initializer=take_core) as pool,
        ExitStack() as stack,
    ):
        counting: dict[str, Future[list[_Nodes]]] = {}
        for name in plan.parts:
            host = _claim_host(name, stack)
            sides = [
                (stack.enter_context(Sandbox(parent=sandbox.directory, host=host)), one)
                for one in (OURS, other)
            ]
            counting[name] = pool.submit(_count, name, sides, plan.size)
        for name, future in counting.items():
            ours, theirs = future.result()
            yield _total(name, _sum(ours), _sum(theirs), other.name)
            if plan.by:
                yield from _breakdown(name, ours, theirs, plan.by)


def _claim_host(name: str, stack: ExitStack) -> str:
    """
    Return the address of a case's nodes: the same each time, unless another run has it.

    The names of nodes decide the order of sets, and so which peer a node asks first.
    """
    for number in range(1, 255):
        host = f"127.63.{PARTS.index(name)}.{number}"
        try:
            stack.enter_context(socket.create_server((host, _CLAIMED_PORT)))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
        else:
            return host
    raise RunFailed(f"port {_CLAIMED_PORT} is in use at all loopback addresses")


def _count(
    name: str, sides: Sequence[tuple[Sandbox, Installation]], size: Size
) -> list[_Nodes]:
    counts: list[_Nodes] = []
    for sandbox, installation in sides:
        counts.append(count_case(sandbox, installation, CASES[name], size))
        sandbox.close()  # The other side takes the same addresses.
    return counts


def _sum(nodes: _Nodes) -> _Sum:
    by_node = [sum(one.bytecodes for one in node) for node in nodes]
    return _Sum(by_node, sum(one.calls for node in nodes for one in node))


def _samples(ours: _Sum, theirs: _Sum) -> dict[str, object]:
    return {
        side: {"bytecodes": one.bytecodes, **one._asdict()}
        for side, one in (("measured", ours), ("reference", theirs))
    }


def _total(name: str, ours: _Sum, theirs: _Sum, than: str) -> Row:
    ratio = ours.bytecodes / theirs.bytecodes
    return row(
        f"bytecodes.{name}",
        f"{name}: bytecodes of {CASES[name].what}",
        ratio,
        unit=f" x {than}",
        at_most=DEARER_MAX,
        besides=f"{ours} against {theirs}",
        samples=_samples(ours, theirs),
    )


def _breakdown(name: str, ours: _Nodes, theirs: _Nodes, by: str) -> Iterator[Row]:
    """Yield the modules or functions that cost most on either side."""
    sides = _split(ours, by), _split(theirs, by)
    sums = {
        part: (_sum(sides[0][part]), _sum(sides[1][part]))
        for part in sorted({*sides[0], *sides[1]})
    }
    dearest = sorted(sums, key=lambda part: -max(one.bytecodes for one in sums[part]))
    for part in dearest[:LISTED_MAX]:
        measured, reference = sums[part]
        yield row(
            f"bytecodes.{name}.{part}",
            f"{name}: {part}",
            measured.bytecodes,
            besides=f"{measured} against {reference}",
            samples=_samples(measured, reference),
        )


def _split(nodes: _Nodes, by: str) -> defaultdict[str, list[list[Count]]]:
    parts: defaultdict[str, list[list[Count]]] = defaultdict(
        lambda: [[] for _ in nodes]
    )
    for number, counts in enumerate(nodes):
        for one in counts:
            part = one.file if by == "module" else f"{one.file} {one.function}"
            parts[part][number].append(one)
    return parts
