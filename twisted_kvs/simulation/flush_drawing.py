"""
Adds flushes to a drawn history, whatever its modes and its size.

Rule: R65, clears.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from random import Random

from .fault_kinds import DRAW, NODE, YES_NO, form
from .histories import Plan
from .modes import drawn

FLUSHES_SHARE = 0.2
"""The fraction of histories that get flushes."""
FLUSH_FORMS = (
    form("flush", NODE, YES_NO, weight=6),
    form("flush_between", NODE, DRAW, YES_NO, weight=6),
    form("race_flushes", DRAW, (True, True, False), weight=2),
    form("overlap_flush", DRAW),
    form("flush_apart", NODE, DRAW, (False,), needs="partition", weight=4),
    form("flush_apart", NODE, DRAW, (True,), needs="partition restart"),
)
_COUNT = form("count_keys", NODE)
_EXPOSING = "ambush", "partition", "shift_partition", "await_absence", "cache", "skew"
"""A flush after one of these operations meets a fault, or a client's cache."""


def with_flushes(
    plan: Plan, allowed: Collection[str], *, share: float = FLUSHES_SHARE
) -> Plan:
    """
    Return a plan that may have flushes.

    :param allowed: the kinds of faults that it may have.
    """
    rng = Random(f"flushes {plan.seed}")
    if rng.random() >= share:
        return plan
    forms = [one for one in FLUSH_FORMS if set(one.needs).issubset(allowed)]
    history = list(plan.history)
    for op in drawn(rng, forms, rng.choice((1, 2, 2, 3, 4))):
        weights = [1 + 4 * (one[0] in _EXPOSING) for one in history]
        at = rng.choices(range(len(history)), weights)[0] + 1
        history[at:at] = [op, _COUNT.draw(rng)][: rng.choice((1, 1, 2))]
    return replace(plan, history=tuple(history))
