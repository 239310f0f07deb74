"""
The CPU time of commands after a long partition of two sites with a cap.

It is compared with that in a control cluster, whose partition has just begun.  The two
take turns, because the speed of a shared machine changes within seconds.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, TypeAlias

from tests.worst.site_load import Application
from tests.worst.two_sites import AbsenceCase
from twisted_kvs.eviction.evictor import SLICE_KEYS

from .observing import cpu_s, median
from .processes import RunFailed, Sandbox
from .report import Row, row, shown

ROUND_COMMANDS = 100
TICK_S = 0.01

Rounds: TypeAlias = dict[str, Callable[[], object]]
"""A function that runs a round, for each kind of command."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long the partition is, and how much to measure."""

    jobs: int = 200_000
    rounds: int = 40
    caches: tuple[str, ...] = ("expiring", "overflowing")


QUICK = Plan(jobs=10_000, rounds=2, caches=("expiring",))


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure a pair of clusters for each kind of cache."""
    for cache in plan.caches:
        with _clusters(sandbox) as case:
            case.partition(plan.jobs, overflows=cache == "overflowing")
            ratios = _compare(case, _level_rounds, plan.rounds)
            ratios |= _compare(case, _adding_rounds, plan.rounds)
        growth = {name: median(found) for name, found in sorted(ratios.items())}
        worst, usual = max(growth, key=growth.__getitem__), median([*growth.values()])
        yield row(
            f"absence.{cache}",
            f"CPU time after a long partition, {cache} cache: largest growth",
            growth[worst],
            unit=" x the control",
            at_most=1.3,
            judged=plan.jobs >= Plan().jobs,
            besides=f"{worst}; the median of all is {shown(usual)}",
            samples={**ratios},
        )


@contextmanager
def _clusters(sandbox: Sandbox) -> Iterator[AbsenceCase]:
    """Yield a test case that runs without trial; its nodes end with the block."""
    cleanups = ExitStack()

    class Clusters(AbsenceCase):
        def mktemp(self) -> str:
            return f"{tempfile.mkdtemp(dir=sandbox.directory)}/nodes"

        def addCleanup(self, *args: Any, **kwargs: Any) -> None:
            cleanups.callback(*args, **kwargs)

    try:
        with cleanups:
            case = Clusters()
            case.setUp()
            yield case
    except AssertionError as error:
        raise RunFailed(str(error)) from error


def _level_rounds(app: Application) -> Rounds:
    """Return the rounds that add no key."""
    run = app.line.run
    return {
        "SCAN": app.line.scan,
        "DBSIZE": app.line.count,
        "GET": lambda: run(app.reads(5 * ROUND_COMMANDS)),
        "HSET": lambda: run(app.session_writes(ROUND_COMMANDS)),
        "HINCRBY, HDEL": lambda: run(app.fields(ROUND_COMMANDS)),
        "RPUSH, LPOP": lambda: run(app.jobs(ROUND_COMMANDS)),
    }


def _adding_rounds(app: Application) -> Rounds:
    """Return the rounds that add keys."""
    run = app.line.run
    return {
        # With fewer keys only some rounds evict, and not the same in both clusters.
        "SET EX": lambda: run(app.cache(SLICE_KEYS)),
        "INCR, EXPIRE": lambda: run(app.rate_limits(ROUND_COMMANDS)),
    }


def _compare(
    case: AbsenceCase, rounds_of: Callable[[Application], Rounds], count: int
) -> dict[str, list[float]]:
    """Return the CPU times relative to the control's, by kind of command and site."""
    sites, control = case.sites, case.control
    primaries = sites.primaries | control.primaries
    ratios: dict[str, list[float]] = {}
    for number in range(count):
        for old, new in (sites.east, control.east), (sites.west, control.west):
            pair = (old, new) if number % 2 else (new, old)
            for kind in rounds_of(old):
                costs = {
                    app: _cost_s(primaries[app].pid, rounds_of(app)[kind])
                    for app in pair
                }
                found = ratios.setdefault(f"{kind} at {old.site}", [])
                found.append(costs[old] / costs[new])
            for app in pair:
                # LRU must see that the keys of the application are still in use.
                app.line.run(app.turn(0, jobs=1))
                app.end_turn()
    return ratios


def _cost_s(pid: int, run: Callable[[], object]) -> float:
    # The kernel adds the time of a thread that is still running only at a tick.
    time.sleep(TICK_S)
    before = cpu_s(pid)
    run()
    time.sleep(TICK_S)
    return cpu_s(pid) - before
