"""
Compares loads on a machine whose speed changes.

Short runs alternate, so that all meet the same conditions.  A ratio is that of two runs
of the same turn, and the median of the ratios counts.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import TypeVar

from .load import Order, Outcome, run, run_at_once
from .observing import median
from .report import Row, row, shown

_Name = TypeVar("_Name")


def alternate(orders: Mapping[_Name, Order], turns: int) -> dict[_Name, list[Outcome]]:
    """Run each order once in each turn."""
    outcomes: dict[_Name, list[Outcome]] = {name: [] for name in orders}
    for _ in range(turns):
        for name, order in orders.items():
            outcomes[name].append(run(order))
    return outcomes


def describe(outcomes: Sequence[Outcome]) -> str:
    """Return the medians of several runs, for the last column."""
    return (
        f"{median([one.per_s for one in outcomes]):.0f}/s, "
        f"CPU {shown(median([one.cpu_us for one in outcomes]))} us, "
        f"p50 {shown(median([one.p50_ms for one in outcomes]))} ms, "
        f"p99 {shown(median([one.p99_ms for one in outcomes]))} ms"
    )


def spread(ratios: Sequence[float]) -> str:
    """Return the range of ratios, for the last column."""
    return f"{shown(min(ratios))} to {shown(max(ratios))} in {len(ratios)} pairs"


@dataclass(frozen=True, slots=True)
class Pairs:
    """The runs of two loads, turn by turn."""

    measured: Sequence[Outcome]
    reference: Sequence[Outcome]
    than: str
    """Names the reference."""

    def rate(self, name: str, what: str, *, at_least: float | None = None) -> Row:
        """Return a row with the ratio of the rates."""
        ratios = self._ratios("per_s")
        return row(
            name,
            what,
            median(ratios),
            unit=f" x {self.than}",
            at_least=at_least,
            besides=self._besides(ratios, f"CPU {median(self._ratios('cpu_us')):.2f}"),
            samples=self._samples(ratios),
        )

    def cpu(self, name: str, what: str, *, at_most: float | None = None) -> Row:
        """Return a row with the ratio of the servers' CPU times for a request."""
        rate = f"rate {median(self._ratios('per_s')):.2f}"
        return self._cost(name, f"CPU of {what}", "cpu_us", rate, at_most=at_most)

    def latency(self, name: str, what: str, *, at_most: float | None = None) -> Row:
        """Return a row with the ratio of the median response times."""
        cpu = f"CPU {median(self._ratios('cpu_us')):.2f}"
        what = f"median time of {what}"
        return self._cost(name, what, "p50_ms", cpu, at_most=at_most)

    def _cost(
        self, name: str, what: str, field: str, other: str, *, at_most: float | None
    ) -> Row:
        ratios = self._ratios(field)
        return row(
            name,
            what,
            median(ratios),
            unit=f" x {self.than}",
            at_most=at_most,
            besides=self._besides(ratios, other),
            samples=self._samples(ratios),
        )

    def _ratios(self, field: str) -> list[float]:
        pairs = zip(self.measured, self.reference, strict=True)
        return [getattr(one, field) / getattr(other, field) for one, other in pairs]

    def _besides(self, ratios: list[float], other_ratio: str) -> str:
        cores = max(one.generator_cores for one in (*self.measured, *self.reference))
        return (
            f"{spread(ratios)}; {other_ratio} x; {describe(self.measured)} against "
            f"{describe(self.reference)}; generator {cores:.2f} cores"
        )

    def _samples(self, ratios: list[float]) -> dict[str, object]:
        return {
            "ratios": ratios,
            "cpu_ratios": self._ratios("cpu_us"),
            "measured": [asdict(one) for one in self.measured],
            "reference": [asdict(one) for one in self.reference],
        }


def side_by_side(measured: Order, reference: Order, than: str, turns: int) -> Pairs:
    """
    Run two loads at the same time on the same cores; the generators have the others.

    The ratio of the CPU times then varies far less than in alternating runs, but the
    rates mean nothing.  On a server's core, a generator interrupts it at each reply.
    """
    servers = *measured.servers, *reference.servers
    cores = sorted(os.sched_getaffinity(0))
    half = len(cores) // 2
    try:
        os.sched_setaffinity(0, cores[:half] or cores)
        for server in servers:
            server.keep_to(cores[half:])
        runs = [run_at_once(reference, measured) for _ in range(turns)]
    finally:
        os.sched_setaffinity(0, cores)
        for server in servers:
            server.keep_to(cores)
    return Pairs([one[1] for one in runs], [one[0] for one in runs], than)
