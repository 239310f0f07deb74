"""
The loop that sends a step (a command or transaction) again until it has run.

A replica sends a step back if it cannot run it now, or here (``SentBack``).  The
step has not run there, so the next request is safe.  But an earlier request without an
answer may have run it, and then some ways on are closed::

    sent back as    the next request                    if the step may have run
    NOT_READY       the same, after a pause             the same
    ALONE           has only this step                  the same
    LEAVE_SITE      goes to the cluster's primary       the same
    MAJORITY        has the votes of a majority         none: the client gets UNKNOWN

All requests draw on the one ``Budget`` of the step.  ``StepRunner`` calls ``until_run``
for the steps of a client, and ``StepResender`` for those that may have run.

Rules: R33, changes of CRDTs; R43, pops; R52, long steps; R53, majority keys.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import takewhile
from typing import Literal, TypeAlias, assert_type

from msgspec.structs import replace
from twisted.internet.task import deferLater

from twisted_kvs.commands.replies import Reply, SentBack
from twisted_kvs.core.errors import (
    MAYBE_EXECUTED,
    KVSError,
    Overloaded,
    Unanswered,
    WritesLost,
)
from twisted_kvs.core.messages.options import WHOLE_CLUSTER
from twisted_kvs.core.messages.requests import StepKind
from twisted_kvs.requests.budget import Budget
from twisted_kvs.runtime.environment import Runtime

from .sending import Routing, StepBatch

Send: TypeAlias = Callable[[StepBatch, Routing, Budget], Awaitable[list[Reply]]]
"""Makes one request, and returns the outcomes of its first steps."""

_PAUSE_MIN_S, _PAUSE_MAX_S, _HTTP_WAIT_S = 0.005, 0.25, 0.5
"""The shortest and longest pause before a step that was not ready is sent again, and
for how long the step of an HTTP client is retried."""


def is_lost_pop(outcome: object, batch: StepBatch) -> bool:
    """Return whether a single pop got no answer; the primary undoes such a pop."""
    is_unknown = isinstance(outcome, Unanswered) and type(outcome) is not WritesLost
    return is_unknown and batch.is_lone_pop()


async def until_run(
    runtime: Runtime,
    send: Send,
    batch: StepBatch,
    routing: Routing,
    budget: Budget,
    *,
    outcomes: list[Reply],
    may_have_run: bool = False,
) -> list[Reply]:
    """
    Send steps again until the first has run; return the outcomes of the last request.

    If a request has only the first steps, its error is their outcome.  The other steps
    have not run, and must not fail with them.

    :param outcomes: those of the request before.
    :raises KVSError: if a request fails, or the step is never ready.
    """
    settings, waits = runtime.settings, budget.waits
    may_pop_again = waits and not may_have_run
    began = sent_at = runtime.now()
    waited_before_s, has_left_site, step_count = 0.0, False, len(batch.plans)
    while True:
        first = outcomes[0]
        why = SentBack(first) if isinstance(first, int) else None
        if why is None:
            if not (may_pop_again and is_lost_pop(first, batch)):
                return outcomes
            may_pop_again = False
        elif why is SentBack.NOT_READY or (
            why is SentBack.LEAVE_SITE and has_left_site
        ):
            # Count only the last wait for a primary: a lock may outlast many handovers.
            budget.refund(waited_before_s)
            limit_s = settings.redis_wait_s + settings.long_step_s
            await _pause(runtime, began, sent_at, limit_s if waits else _HTTP_WAIT_S)
            if waits and not may_have_run:
                budget.wait_until(runtime.now() + settings.redis_wait_s)
        elif why is SentBack.ALONE:
            batch, routing = StepBatch.of(batch.plans[0]), replace(routing, alone=True)
            if not budget.waits:
                budget.wait_until(runtime.now() + settings.redis_wait_s)
        elif why is SentBack.MAJORITY:
            if may_have_run:
                # Its first try has probably not run either, but that is not certain.
                raise Unanswered(MAYBE_EXECUTED)
            batch = StepBatch.of(batch.plans[0])
            routing = replace(routing, ordered=True, site=WHOLE_CLUSTER, majority=True)
        else:
            assert_type(why, Literal[SentBack.LEAVE_SITE])
            batch, has_left_site = _equal_pops(batch), True
            routing = Routing(needs=StepKind.DECISION, ordered=True)
        sent_at, waited_before_s = runtime.now(), budget.waited_s
        try:
            outcomes = await send(batch, routing, budget)
        except KVSError as error:
            if may_have_run or len(batch.plans) == step_count:
                raise
            return [error.with_traceback(None)] * len(batch.plans)


async def _pause(
    runtime: Runtime, began: float, sent_at: float, limit_s: float
) -> None:
    """
    Wait before the next request of a step that has not been ready since ``began``.

    :raises Overloaded: after ``limit_s``.
    """
    now = runtime.now()
    if now - began > limit_s:
        raise Overloaded(
            "the replica is still indexing a value, or a long command uses it; "
            "try again"
        )
    pause_s = min(max((now - began) / 4, _PAUSE_MIN_S), _PAUSE_MAX_S)
    # Pause only briefly if the trip to a distant replica took long enough.
    is_far = now - sent_at > pause_s
    await deferLater(runtime.clock, _PAUSE_MIN_S if is_far else pause_s)


def _equal_pops(batch: StepBatch) -> StepBatch:
    """Return the first steps as far as they are equal; they share a trip."""
    pops = StepBatch()
    for plan in takewhile(batch.plans[0].__eq__, batch.plans):
        pops.add(StepBatch.of(plan))
    return pops
