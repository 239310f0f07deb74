"""
The width: the CPU time of each job, relative to that of Redis or of another checkout.

Invariant: a job whose replies differ has no row, and fails the run.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing
from functools import partial

from ..alternatives import installation_of
from ..observing import median
from ..pairs import spread
from ..processes import RunFailed, Sandbox
from ..report import Row, row, shown
from .jobs import Job
from .pairing import PairsBySize, difference, run_families
from .plans import BESIDE_REDIS, Plan

DEARER_MAX = 1.1

PUBLISHED = Plan(parts=tuple(BESIDE_REDIS), sizes=(20_000,))
QUICK = Plan(pairs=1, sizes=(500,), calls=20, waits_until_idle=False)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """
    Measure the chosen jobs.

    :raises RunFailed: after the last row, if replies have differed.
    """
    other = installation_of(sandbox, plan.checkout) if plan.checkout else None
    than, faults = other.name if other else "Redis", []
    with closing(run_families(sandbox, other, plan)) as families:
        for family, outcomes in families:
            ratios = {}
            for job, pairs in outcomes:
                if fault := difference(job, pairs):
                    faults.append(f"{family}.{job.name or '(untimed)'}: {fault}")
                elif plan.has(family, job):
                    yield from (rows := list(_rows(family, job, pairs, than, plan)))
                    if job.in_redis and rows[0].value:
                        ratios[job.what] = rows[0].value
            if ratios and plan.has_whole(family) and not other and not faults:
                yield _summary(family, ratios, plan)
    if faults:
        raise RunFailed("\n  ".join(["replies differ", *faults]))


def _rows(
    family: str, job: Job, pairs: PairsBySize, than: str, plan: Plan
) -> Iterator[Row]:
    name, what = f"{family}.{job.name}", job.what
    line = partial(_row, pairs=pairs, than=than, plan=plan)
    if job.until_reply:
        yield line(name, f"{what}, until idle", "idle_us")
        yield line(f"{name}_reply", f"{what}, until the reply", "reply_us")
    else:
        yield line(name, what, "idle_us")


def _row(
    name: str, what: str, field: str, *, pairs: PairsBySize, than: str, plan: Plan
) -> Row:
    """Return the median ratio; for a job that Redis cannot do, the time itself."""
    size = max(pairs)
    ours = {n: [getattr(one.ours, field) for one in pairs[n]] for n in pairs}
    theirs = {
        n: [getattr(one.theirs, field) for one in pairs[n] if one.theirs] for n in pairs
    }
    ratios = [one / other for one, other in zip(ours[size], theirs[size], strict=False)]
    besides = [spread(ratios)] if ratios else []
    if plan.checkout and field == "idle_us":
        both = [(one.ours, one.theirs) for one in pairs[size] if one.theirs]
        cleaned = median([one.clean_us / other.clean_us for one, other in both])
        besides.append(f"{shown(cleaned)} x with the clean-up")
    for n in reversed(list(pairs)):
        against = f" against {shown(median(theirs[n]))}" if ratios else ""
        besides.append(f"{shown(median(ours[n]))}{against} us at n = {n}")
    if len(pairs) > 1:
        besides.append(f"growth {median(ours[size]) / median(ours[min(pairs)]):.1f}")
    return row(
        f"{_prefix(plan)}.{name}",
        f"{name}: {what}",
        median(ratios or ours[size]),
        unit=f" x {than}" if ratios else " us",
        at_most=DEARER_MAX if plan.checkout else None,
        judged=plan.waits_until_idle,
        besides="; ".join(besides),
        samples={"ratios": ratios, "us": ours, "reference_us": theirs},
    )


def _summary(family: str, ratios: Mapping[str, float], plan: Plan) -> Row:
    worst, what = max((ratio, what) for what, ratio in ratios.items())
    return row(
        f"{_prefix(plan)}.{family}",
        f"{family}: median of {len(ratios)} jobs",
        median(list(ratios.values())),
        unit=" x Redis",
        besides=f"worst {shown(worst)} x: {what}",
        samples={"jobs": len(ratios), "worst": worst, "worst_job": what},
    )


def _prefix(plan: Plan) -> str:
    """Keep the figures of other plans out of the manual's table."""
    against = "_against" if plan.checkout else ""
    return f"width{against}" if plan.nodes == 1 else f"width{against}_{plan.nodes}"
