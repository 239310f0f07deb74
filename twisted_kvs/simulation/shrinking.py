"""Shrinks a history that breaks a promise to the operations that it needs for that."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import TypeVar

from .control.comparison import Difference, compare
from .control.plans import Command, ComparisonPlan
from .drawing import DESTRUCTIVE, every_form
from .fault_kinds import FAULTS, Op
from .flush_drawing import FLUSH_FORMS
from .histories import Plan, checker_of
from .small_histories import SMALL_FORMS

_T = TypeVar("_T")
PROGRESS_EVERY_S = 5.0
"""The time between two progress lines."""
_SIMPLE_SHOPS = [Plan(seed=1, nodes=n, k=n, history=()) for n in (2, 1)]


@dataclass(eq=False, repr=False)
class ShrinkBudget:
    """
    Limits the time for shrinking one history, and reports the progress.

    The limit is a time, since one try takes from milliseconds to many seconds.
    """

    limit_s: float
    tell: Callable[[str], None] = lambda line: None
    """Called with lines of progress."""
    now: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        self._began_at = self._reported_at = self.now()
        self._tries = 0
        self._shortest: int | None = None
        self.is_cut_short = False
        """Whether a try was left out, so that a shorter history may exist."""

    def end(self) -> None:
        """Allow no further try."""
        self.limit_s = 0

    def fails(self, operations: int, attempt: Callable[[], bool]) -> bool:
        """
        Return the result of ``attempt``; False, without calling it, if the time is up.

        :param attempt: runs a history of so many operations, and returns whether it
            still fails.
        """
        if self.now() - self._began_at >= self.limit_s:
            self.is_cut_short = True
            return False
        has_failed = attempt()
        self._tries += 1
        if has_failed or self._shortest is None:
            self._shortest = operations
        if (now := self.now()) - self._reported_at >= PROGRESS_EVERY_S:
            self._reported_at = now
            self.tell(
                f"shrinking: {self._shortest:,} operations left after try "
                f"{self._tries:,}, {now - self._began_at:.0f} s"
            )
        return has_failed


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


def shrink(plan: Plan, checker: str, budget: ShrinkBudget) -> Plan:
    """
    Return the shortest plan found within the budget that fails the same checker.

    Its planned faults need not happen any more.
    """

    def fails(one: Plan) -> bool:
        return budget.fails(len(one.history), lambda: checker_of(one) == checker)

    def with_history(history: list[Op]) -> Plan:
        return replace(plan, faults=(), history=tuple(history))

    def with_knobs(knobs: list[tuple[str, float]]) -> Plan:
        return replace(shorter, knobs=tuple(knobs))

    history = list(plan.history)
    if not fails(with_history(history)):
        return plan
    shorter = with_history(shrunk(history, lambda less: fails(with_history(less))))
    for simplify in _simplifiers(shorter):
        simpler = simplify(shorter)
        if simpler != shorter and fails(simpler):
            shorter = simpler
    return with_knobs(shrunk(list(shorter.knobs), lambda less: fails(with_knobs(less))))


def shrink_comparison(plan: ComparisonPlan, budget: ShrinkBudget) -> ComparisonPlan:
    """
    Return a plan with only the commands that make its key fail, as far as the budget
    allows.  If that key does not fail alone, return the plan unchanged.
    """
    key: str | None = None

    def finds_key() -> bool:
        nonlocal key
        key = _wrong_key(plan)
        return key is not None

    def fails(commands: list[Command]) -> bool:
        less = plan.only(commands)
        return budget.fails(len(commands), lambda: _wrong_key(less) == key)

    if not budget.fails(len(plan.commands), finds_key):
        return plan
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
    if plan.shops:
        yield lambda old: replace(old, shops=old.shops[:1])
        for simple in _SIMPLE_SHOPS:
            yield partial(replace, shops=(simple,))
    for nodes in range(1 if plan.shops else 2, plan.nodes):
        yield partial(_with_nodes, nodes=nodes)
    forms = {one.name: one for one in (*SMALL_FORMS, *FLUSH_FORMS)}
    forms |= every_form((*FAULTS, DESTRUCTIVE))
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
