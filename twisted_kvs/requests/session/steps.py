"""
Sends the steps of a node's Redis clients.

A step is a command or transaction that a replica runs atomically.  The commands of one
turn of the reactor share a request if they write, or go to another node.

Rules: R49, late elements; R54, direct reads; R59, shared requests.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import cast

from attrs import define
from msgspec.structs import replace
from twisted.internet.defer import Deferred, ensureDeferred, fail

from twisted_kvs.commands.replies import Reply, unpack_in_slices, unpack_reply
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.messages.forwards import DirectAnswer
from twisted_kvs.core.messages.requests import READS
from twisted_kvs.core.messages.results import Replied, WriteOutcome
from twisted_kvs.core.reply_room import LONG_REPLY_BYTES
from twisted_kvs.requests.budget import Budget
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.in_flight import InFlight
from twisted_kvs.requests.read_state import DECLINED, Declined
from twisted_kvs.requests.request import ClientLeft
from twisted_kvs.requests.session_past import SessionPast
from twisted_kvs.requests.shortcuts.direct_reads import DirectReads
from twisted_kvs.requests.steps.routes import StepRoutes
from twisted_kvs.requests.steps.sending import Routing, StepBatch
from twisted_kvs.requests.steps.step_requests import StepRequests
from twisted_kvs.requests.write.coalescer import WriteCoalescer
from twisted_kvs.runtime.environment import Runtime

from .shared_requests import (
    Done,
    HasLeft,
    Part,
    SharedRequests,
    never_leaves,
    postpone_always,
)


@define(eq=False, repr=False, slots=False)
class SessionSteps:
    """Sends steps alone, in a shared request, or as a direct read."""

    _runtime: Runtime
    _past: SessionPast
    _door: Door
    _in_flight: InFlight
    _coalescer: WriteCoalescer
    _step_requests: StepRequests
    _step_routes: StepRoutes
    _direct_reads: DirectReads
    _writes_wait_for_commit: bool
    """
    Whether writes are answered only after their commit.  They then always gain by
    sharing a request, even those of few clients.
    """

    def __attrs_post_init__(self) -> None:
        runtime = self._runtime
        runtime.key_rules.call_on_change(self._follow_rules)
        self._steps: SharedRequests[Routing, StepPlan] = SharedRequests(
            runtime.now,
            postpone=partial(postpone_always, runtime, self._coalescer),
            send=self._send,
            is_eager=not self._writes_wait_for_commit,
        )

    def _follow_rules(self) -> None:
        direct = Routing(needs=READS, ordered=True, site=self._runtime.key_rules.home)
        self._direct_routings = direct, replace(direct, outlasts_failover=True)
        """The routings of the steps that may be a direct read."""

    def send(
        self, batch: StepBatch, routing: Routing, budget: Budget, has_left: HasLeft
    ) -> Deferred[list[Reply]]:
        """
        Send one client's steps, which run in their order, at least the first one.

        It is no coroutine, because that would add a tenth to the cost of a step.

        :param has_left: returns whether the client may have given up.
        :returns: the outcome of each step that has run; see ``run_steps``.
        """
        is_write = routing.needs is not READS
        if not is_write:
            has_left = never_leaves  # A late read does no harm.
        elif has_left():
            return fail(ClientLeft())
        is_local_read = not (is_write or self._step_routes.goes_elsewhere(routing))
        # Share a message if other requests are running: waiting for them costs less.
        should_share = self._in_flight.count and self._step_routes.goes_elsewhere(
            routing
        )
        if (
            routing.alone
            or is_local_read
            or not self._door.has_shortcuts
            or (not should_share and self._steps.sends_alone(routing))
        ):
            return self._send(routing, batch.plans, has_left, budget)
        outcomes: Deferred[list[Reply]] = Deferred()
        # A Deferred takes a failure for a result, too.
        done = cast(Done, outcomes.callback)
        self._steps.add(
            routing, Part(batch.plans, batch.keys, batch.size, has_left, done, budget)
        )
        return outcomes

    def _send(
        self,
        routing: Routing,
        plans: Sequence[StepPlan],
        client_left: HasLeft,
        budget: Budget | None,
    ) -> Deferred[list[Reply]]:
        def request() -> Deferred[list[Reply]]:
            return self._step_requests.request(
                plans,
                routing,
                self._past.payload,
                client_left,
                budget=budget,
                needs_commit=False,
            ).addCallback(self.outcomes)

        def answered(answer: DirectAnswer | Declined) -> None:
            if (replies := self._past.learn_direct(answer)) is DECLINED:
                request().chainDeferred(outcomes)
            elif sum(map(len, replies)) > LONG_REPLY_BYTES:
                ensureDeferred(self._unpack_long(replies)).chainDeferred(outcomes)
            else:
                outcomes.callback(list(map(unpack_reply, replies)))

        is_direct = routing in self._direct_routings
        primary = self._direct_reads.primary() if is_direct else None
        if primary is None or not all(map(_is_simple, plans)):
            return request()
        outcomes: Deferred[list[Reply]] = Deferred()
        keys, steps = [one.keys[0] for one in plans], [one.step for one in plans]
        self._direct_reads.ask(
            primary, self._past.payload, keys, tuple(steps), answered
        )
        return outcomes

    def outcomes(
        self, result: Replied | WriteOutcome
    ) -> list[Reply] | Deferred[list[Reply]]:
        """Add the result of a request to the session, and return its outcomes."""
        self._past.learn_result(result)
        if sum(map(len, result.replies)) > LONG_REPLY_BYTES:
            return ensureDeferred(self._unpack_long(result.replies))
        return list(map(unpack_reply, result.replies))

    async def _unpack_long(self, replies: list[bytes]) -> list[Reply]:
        room, size = self._runtime.reply_room, sum(map(len, replies))
        room.hold(size)
        try:
            await self._runtime.turn.wait_for_time()
            return await self._runtime.in_slices(
                lambda pause: [unpack_in_slices(one, pause) for one in replies]
            )
        finally:
            room.release(size)


def _is_simple(plan: StepPlan) -> bool:
    """
    Whether a step may be a direct read: it reads one key, and no list by index.  The
    primary must record a read by index, for a later ``LTRIM`` or ``LSET``.
    """
    if len(plan.keys) != 1 or plan.uses_indexes():
        return False
    # Exclude GET: it gets here only if its direct read was declined, or if it shares
    # the cost of routing with other commands.
    return all(name != b"get" for name, _, _ in plan.step.commands)
