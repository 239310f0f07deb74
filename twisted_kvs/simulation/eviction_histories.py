"""
Simulator histories with evictions: a history that was drawn without them gets evictions
of keys between its operations (R45).
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from random import Random

from .fault_kinds import KEY, NODE, YES_NO, Ops
from .histories import Plan

EVICTIONS: Ops = {
    "evict": (NODE, KEY),
    "evict_crdts": (NODE,),
    "evict_in_partition": (NODE, KEY, YES_NO),
    "evict_beside_slow_clock": (NODE, KEY),
}


def with_evictions(plan: Plan, allowed: Collection[str]) -> Plan:
    """Return a simulation plan with evictions inserted at random, by its seed."""
    rng, history = Random(f"evictions {plan.seed}"), list(plan.history)
    cuts = int("partition" in allowed)
    # Brief runs have hardly any plain values.
    weights = (0, 1, 0, 0) if plan.brief else (6, 1, cuts, cuts * ("skew" in allowed))
    for name in rng.choices(list(EVICTIONS), weights, k=rng.randint(2, 6)):
        op = name, *map(rng.choice, EVICTIONS[name])
        history.insert(rng.randint(1, len(history)), op)
    return replace(plan, history=tuple(history))
