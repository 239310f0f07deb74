"""Plays the stored history of a mutation, or searches for one."""

from __future__ import annotations

import gc
from dataclasses import asdict, fields, replace
from itertools import islice

from tests.mutations.mutation import SEEDS, USUAL, History, Outcome, Search
from tests.support.simulation import scenarios  # noqa: F401 (It adds operations.)
from twisted_kvs.simulation import runner
from twisted_kvs.simulation.histories import Plan, run
from twisted_kvs.simulation.notation import parse, spell
from twisted_kvs.simulation.shrinking import ShrinkBudget, shrink
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.sites import Sites

SHRINK_S = 600
"""A killer is stored and often run, so it is worth a long search."""


def plan_of(history: History, seed: int) -> Plan:
    """Return the plan of a history with one of its seeds."""
    plan = Plan(seed=seed, history=parse(history.operations), **history.cluster)
    sites = history.cluster.get("sites")
    return replace(plan, sites=sites and Sites(*sites))


def _judge(plan: Plan) -> Outcome:
    gc.collect()
    try:
        run(plan)
    except Violation as violation:
        # The checker "errors" reports a crash.
        return Outcome(violation.checker != "errors", violation.checker, plan.seed)
    except Exception as error:
        return Outcome(False, type(error).__name__)
    return Outcome(False)


def play(history: History) -> Outcome:
    """Run a history with each of its seeds, until it breaks a promise."""
    for seed in history.seeds:
        outcome = _judge(plan_of(history, seed))
        if outcome.caught:
            break
    return outcome


def search(wanted: Search, seeds: range) -> Outcome:
    """Find a history that breaks a promise, and return it shrunk, as source code."""
    order = runner.RunOptions(seed=seeds.start, runs=None, modes=wanted.modes)
    for seed in seeds:
        plan = runner.plan_of(seed, order)
        if not isinstance(plan, Plan):
            continue  # A comparison cannot be stored as a history.
        found = _judge(plan := replace(plan, faults=()))
        if found.caught:
            shorter = shrink(plan, found.what, ShrinkBudget(SHRINK_S))
            return Outcome(True, f"{found.what}: {_source(shorter)}")
    return Outcome(False)


def _source(plan: Plan) -> str:
    """Spell a plan as a ``History``, with up to three seeds with which it fails."""
    others = (n for n in range(1, 20) if _judge(replace(plan, seed=n)).caught)
    seeds = tuple(islice(others, len(SEEDS))) or (plan.seed,)
    given = asdict(plan) | {"seeds": seeds}
    given["sites"] = given["sites"] and tuple(given["sites"].values())
    usual = {one.name: one.default for one in fields(plan)}
    usual |= USUAL | {"seeds": SEEDS}
    del given["seed"], given["history"]
    words = [f"{key}={value!r}" for key, value in given.items() if value != usual[key]]
    return f"History({', '.join([repr(spell(*plan.history)), *words])})"
