"""
Runs the jobs of a family at pairs of stores: this checkout, and Redis or another one.

Each pair has new stores, and all of them run the same jobs in the same order.  So both
sides of a pair begin each job with the same data and the same history.

Waits for idle stores would take most of a run.  So while a pair compacts, the next one
runs the job, and while all of them do, other families go on.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Generator, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from os.path import commonprefix
from typing import NamedTuple

from ..processes import OURS, Installation, Sandbox
from .jobs import Job
from .plans import FAMILIES, Plan
from .stores import Store
from .timing import Run, take_turns, until_clean

IDLE_USE_S = 2.0
FAMILIES_AT_ONCE = 4
POLL_S = 0.02


class Pair(NamedTuple):
    """The runs of a job at this checkout, and at what it is compared with."""

    ours: Run
    theirs: Run | None
    """None if Redis cannot do the job."""


PairsBySize = Mapping[int, Sequence[Pair]]
Outcomes = list[tuple[Job, PairsBySize]]
_Waits = list[Future[None]]


def run_families(
    sandbox: Sandbox, other: Installation | None, plan: Plan
) -> Generator[tuple[str, Outcomes], None, None]:
    """
    Yield each family when its jobs have run.  Only one job sends at a time.

    :param other: what ``--against`` names; None: Redis.
    """
    left = plan.families
    running: dict[str, Generator[_Waits, None, Outcomes]] = {}
    waits: dict[str, _Waits] = {}
    with ExitStack() as stack:
        while left or running:
            if left and len(running) < FAMILIES_AT_ONCE:
                family = left.pop(0)
                print(f"{time.strftime('%X')}   {family} ...", file=sys.stderr)
                steps = _run_family(sandbox, family, other, plan)
                running[family], waits[family] = stack.enter_context(closing(steps)), []
            for family in [x for x in running if all(one.done() for one in waits[x])]:
                for wait in waits[family]:
                    wait.result()
                try:
                    waits[family] = next(running[family])
                except StopIteration as end:
                    del running[family]
                    yield family, end.value
            time.sleep(POLL_S)


def _run_family(
    parent: Sandbox, family: str, other: Installation | None, plan: Plan
) -> Generator[_Waits, None, Outcomes]:
    """Run the jobs up to the last chosen one; yield what the next must wait for."""
    sizes = plan.sizes[-1:] if other else plan.sizes
    jobs = {n: list(FAMILIES[family](n, plan.calls)) for n in sizes}
    listed, outcomes = jobs[sizes[-1]], Outcomes()
    last = max(at for at, job in enumerate(listed) if plan.has(family, job))
    # The sandbox closes first: the end of its servers ends all waits.
    with (
        ThreadPoolExecutor(2 * plan.pairs * len(sizes)) as pool,
        Sandbox(parent=parent.directory) as sandbox,
    ):
        stores = {n: _start_pairs(sandbox, other, plan) for n in sizes}
        every = [one for n in sizes for pair in stores[n] for one in pair]
        yield [pool.submit(_calibrate, store, plan) for store in every]
        for at, job in enumerate(listed):
            # An untimed job after the last chosen one may check what that has done.
            if at > last and job.name:
                break
            pairs = {n: [_pair(jobs[n][at], *two) for two in stores[n]] for n in sizes}
            waits = []
            for group in _groups([one for n in sizes for one in pairs[n]], at):
                take_turns(group)
                waits += [pool.submit(run.finish, plan.quiet_s) for run in group]
            yield waits
            outcomes.append((job, pairs))
        for store in every:
            store.line.close()
    return outcomes


def _start_pairs(
    sandbox: Sandbox, other: Installation | None, plan: Plan
) -> list[tuple[Store, Store]]:
    return [
        (Store(sandbox, OURS, plan.nodes), Store(sandbox, other, plan.nodes))
        for _ in range(plan.pairs)
    ]


def _calibrate(store: Store, plan: Plan) -> None:
    if plan.waits_until_idle:
        until_clean(store)
        store.measure_idle_use(IDLE_USE_S)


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
