"""Shrinks a history that breaks a promise to the operations that it needs for that."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import TypeVar

from .control.comparison import Difference, compare
from .control.plans import Command, ComparisonPlan
from .drawing import DESTRUCTIVE, every_form
from .fault_kinds import FAULTS, Op
from .histories import Plan, checker_of
from .small_histories import SMALL_FORMS

_T = TypeVar("_T")
FAILED_RUNS_MAX = 400
"""The most tries that are spent on shrinking one history."""


def shrunk(history: list[_T], fails: Callable[[list[_T]], bool]) -> list[_T]:
    """Remove the operations that a history does not need to fail."""
    size = max(1, len(history) // 2)
    while True:
        start = 0
        while start < len(history):
            less = history[:start] + history[start + size :]
            if fails(less):
                history = less
            else:
                start += size
        if size == 1:
            return history
        size //= 2


def shrink(plan: Plan, checker: str) -> Plan:
    """
    Return a shorter plan that fails the same checker.

    Its planned faults need not happen any more.
    """
    runs = 0

    def tried(history: list[Op]) -> Plan:
        return replace(plan, faults=(), history=tuple(history))

    def fails(history: list[Op]) -> bool:
        nonlocal runs
        runs += 1
        return runs < FAILED_RUNS_MAX and checker_of(tried(history)) == checker

    if not fails(list(plan.history)):
        return plan
    shorter = tried(shrunk(list(plan.history), fails))
    for simpler in _simplifiers(shorter):
        plan = simpler(shorter)
        if plan != shorter and runs < FAILED_RUNS_MAX:
            runs += 1
            if checker_of(plan) == checker:
                shorter = plan

    def fails_with(knobs: list[tuple[str, float]]) -> bool:
        return checker_of(replace(shorter, knobs=tuple(knobs))) == checker

    return replace(shorter, knobs=tuple(shrunk(list(shorter.knobs), fails_with)))


def shrink_comparison(plan: ComparisonPlan) -> ComparisonPlan:
    """
    Return a plan with only the commands that make its key fail.  If that key does not
    fail alone, return the plan unchanged.
    """
    key = _wrong_key(plan)

    def fails(commands: list[Command]) -> bool:
        return _wrong_key(plan.only(commands)) == key

    of_key = [one for one in plan.commands if one.key == key]
    return plan.only(shrunk(of_key, fails)) if of_key and fails(of_key) else plan


def _wrong_key(plan: ComparisonPlan) -> str | None:
    try:
        compare(plan)
    except Exception as error:
        return error.key if isinstance(error, Difference) else None
    return None


def _simplifiers(plan: Plan) -> Iterator[Callable[[Plan], Plan]]:
    """Yield functions that each simplify the cluster, or one argument of the plan."""
    yield lambda old: replace(old, settings="ordinary")
    yield lambda old: replace(old, knobs=())
    yield lambda old: replace(old, keys=1)
    yield lambda old: replace(old, commit_ms=0)
    yield lambda old: replace(old, older=False)
    yield lambda old: replace(old, page_items=0)
    for nodes in range(2, plan.nodes):
        yield partial(_with_nodes, nodes=nodes)
    forms = {one.name: one for one in SMALL_FORMS} | every_form((*FAULTS, DESTRUCTIVE))
    for index, (name, *arguments) in enumerate(plan.history):
        known = forms.get(str(name))
        simplest = [values[0] for values in known.arguments] if known else []
        for at in range(min(len(arguments), len(simplest))):
            yield partial(_with, index=index, which=at + 1, to=simplest[at])


def _with_nodes(plan: Plan, *, nodes: int) -> Plan:
    return replace(plan, nodes=min(nodes, plan.nodes), k=min(plan.k, nodes))


def _with(plan: Plan, *, index: int, which: int, to: object) -> Plan:
    op = list(plan.history[index])
    op[which] = to
    history = (*plan.history[:index], tuple(op), *plan.history[index + 1 :])
    return replace(plan, history=history)
