"""Latency, idle traffic and catching up at distant sites, with ``tests/sites/``."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass

from tests.sites import measurements
from tests.sites.lab import Lab, laboratory
from tests.sites.links import Link
from tests.sites.measurements import THIN, Record

from .observing import median
from .processes import RunFailed, Sandbox
from .report import Row, row, shown


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    layouts: tuple[str, ...] = ("2+2", "1+1+1")
    turns: int = 3
    seconds: float = 60.0
    """How long idle traffic is counted, and how long packets are lost."""
    cut_s: float = 180.0


QUICK = Plan(layouts=("2+2",), turns=1, seconds=10, cut_s=15)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one cluster of each layout."""
    for layout in plan.layouts:
        try:
            with laboratory(sandbox.directory, layout, Link()) as lab:
                yield from _latencies(lab, layout, plan)
                yield from _thin_links(lab, layout, plan)
        except AssertionError as error:
            raise RunFailed(f"{layout}: {error}") from error


def _latencies(lab: Lab, layout: str, plan: Plan) -> Iterator[Row]:
    records = measurements.latencies(lab, (0, 80, 250), turns=plan.turns)
    near = records.pop(0)
    for round_trip_ms, far in records.items():
        added = measurements.added_ms(near, far)
        worst = max(added, key=added.__getitem__)
        yield row(
            f"sites.{layout}.{round_trip_ms}",
            f"{layout} nodes, {round_trip_ms} ms: largest growth of a median",
            added[worst],
            unit=" ms",
            at_most=5,
            besides=f"{' at '.join(worst)}; {_summary(far)}; at 0 ms {_summary(near)}",
            samples={
                "ms": {" at ".join(key): ms for key, ms in far.times_ms.items()},
                "near": _figures(near),
                "far": _figures(far),
            },
        )
    lab.set_links(Link(round_trip_ms=250, loss=0.02))
    with measurements.clients(lab, Record()) as record:
        time.sleep(plan.seconds)
    yield row(
        f"sites.{layout}.loss",
        f"{layout} nodes, 250 ms, 2 % loss: failed commands",
        len(record.errors),
        at_most=0,
        besides=_summary(record),
        samples={**_figures(record)},
    )


def _thin_links(lab: Lab, layout: str, plan: Plan) -> Iterator[Row]:
    yield row(
        f"sites.{layout}.idle",
        f"{layout} nodes: idle traffic on a line, both directions",
        measurements.idle_bytes_per_s(lab, THIN, plan.seconds),
        unit=" bytes/s",
        at_most=2000,
    )
    found = measurements.cut_and_heal(lab, plan.cut_s)
    yield row(
        f"sites.{layout}.heal",
        f"{layout} nodes, 2 Mbit/s: agreement after a cut of {plan.cut_s:g} s",
        found.seconds,
        unit=" s",
        at_most=10,
        besides=f"{shown(found.link_bytes / 1e6)} MB in one direction for 1 MB of "
        f"values from each site; {_summary(found.record)}",
        samples={"link_mb": found.link_bytes / 1e6, **_figures(found.record)},
    )


def _figures(record: Record) -> dict[str, float]:
    times = record.all_ms
    return {
        "median_ms": median(times),
        "p99_ms": times[len(times) * 99 // 100],
        "failed": len(record.errors),
        "commands": len(times),
    }


def _summary(record: Record) -> str:
    form = "median {median_ms:.1f}, p99 {p99_ms:.1f} ms, {failed} of {commands} failed"
    return form.format_map(_figures(record))
