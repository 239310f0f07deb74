"""
Runs the jobs of a family at pairs of stores: this checkout, and Redis or another one.

Each pair has new stores, and all of them run the same jobs in the same order.  So both
sides of a pair begin each job with the same data and the same history.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from os.path import commonprefix
from pathlib import Path
from typing import NamedTuple

from tests.process.harness import PROJECT

from ..processes import Sandbox
from .jobs import Job
from .plans import FAMILIES, Plan
from .stores import Store
from .timing import Run, time_runs, until_idle

IDLE_USE_S = 2.0


class Pair(NamedTuple):
    """The runs of a job at this checkout, and at what it is compared with."""

    ours: Run
    theirs: Run | None
    """None if Redis cannot do the job."""


PairsBySize = Mapping[int, Sequence[Pair]]


def run_family(
    sandbox: Sandbox, family: str, other: Path | None, plan: Plan
) -> Iterator[tuple[Job, PairsBySize]]:
    """
    Yield each job that has run.  Those before a chosen job run too, to prepare it.

    :param other: the directory of the other checkout; None: Redis.
    """
    sizes = plan.sizes[-1:] if other else plan.sizes
    jobs = {n: list(FAMILIES[family](n, plan.calls)) for n in sizes}
    stores = {
        n: [_start_pair(sandbox, other, plan) for _ in range(plan.pairs)] for n in sizes
    }
    _calibrate([one for n in sizes for pair in stores[n] for one in pair], plan)
    listed = jobs[sizes[-1]]
    last = max(at for at, job in enumerate(listed) if plan.has(family, job))
    for at, job in enumerate(listed):
        # An untimed job after the last chosen one may check what that has done.
        if at > last and job.name:
            break
        pairs = {n: [_pair(jobs[n][at], *two) for two in stores[n]] for n in sizes}
        time_runs(_groups([one for n in sizes for one in pairs[n]], at), plan.quiet_s)
        yield job, pairs


def _start_pair(
    sandbox: Sandbox, other: Path | None, plan: Plan
) -> tuple[Store, Store]:
    return Store(sandbox, PROJECT, plan.nodes), Store(sandbox, other, plan.nodes)


def _calibrate(stores: Sequence[Store], plan: Plan) -> None:
    def calibrate(store: Store) -> None:
        until_idle(store, plan.quiet_s)
        store.measure_idle_use(IDLE_USE_S)

    if plan.waits_until_idle:
        with ThreadPoolExecutor(len(stores)) as pool:
            list(pool.map(calibrate, stores))


def _pair(job: Job, ours: Store, theirs: Store) -> Pair:
    can_do_it = job.in_redis or not theirs.is_redis
    return Pair(Run(job, ours), Run(job, theirs) if can_do_it else None)


def _groups(pairs: Sequence[Pair], first: int) -> Iterator[list[Run]]:
    """Yield the runs that take turns; each side begins every other time."""
    for number, (ours, theirs) in enumerate(pairs, first):
        if theirs is None:
            yield [ours]
        elif theirs.store.is_redis:
            # Redis is so quick that it would mostly be timed while it waits.
            yield from ([ours], [theirs])
        else:
            yield [theirs, ours] if number % 2 else [ours, theirs]


def difference(job: Job, pairs: PairsBySize) -> str | None:
    """Show where the replies of a pair first differ."""
    for ours, theirs in (pair for some in pairs.values() for pair in some):
        if theirs is None:
            continue
        got, wanted = job.same(ours.replies), job.same(theirs.replies)
        if got != wanted:
            texts = [repr(got), repr(wanted)]
            equal = commonprefix(texts)  # noqa: RUF071 - they are no paths
            at = max(len(equal) - 30, 0)
            return " instead of ".join(f"... {text[at : at + 90]}" for text in texts)
    return None
