"""
Runs the steps (commands or transactions) of a client, and hands out their pops.

The steps of all clients, Redis or HTTP, go through ``StepRunner.run``, so that
``Confirmations`` knows of each pop that a client gets.

Rule: R43, pops.
"""

from __future__ import annotations

from functools import partial
from typing import Protocol, cast

from attrs import define
from twisted.internet.defer import Deferred, ensureDeferred, fail, maybeDeferred
from twisted.python.failure import Failure

from twisted_kvs.commands.replies import Popped, Reply
from twisted_kvs.core.errors import MAYBE_EXECUTED, Unanswered
from twisted_kvs.core.messages.requests import DECISION
from twisted_kvs.core.payload import Payload
from twisted_kvs.requests.budget import Budget
from twisted_kvs.requests.queues.confirmations import Confirmations, OnReplySent
from twisted_kvs.requests.request import ClientLeft
from twisted_kvs.runtime.environment import Runtime

from .pop_barrier import PopBarrier
from .sending import Routing, StepBatch
from .sent_back import is_lost_pop, until_run


class StepClient(Protocol):
    """The client of some steps: a Redis connection, or an HTTP request."""

    @property
    def past(self) -> Payload:
        """A payload that covers the outcomes that ``send`` has returned."""

    def send(
        self, batch: StepBatch, routing: Routing, budget: Budget
    ) -> Deferred[list[Reply]]:
        """Send steps in one request; return the outcomes of those that have run."""

    def takes_pops(self) -> bool:
        """Return whether a reply may still reach the client."""

    def when_sent(self, outcome: Popped, settle: OnReplySent) -> None:
        """Call ``settle`` when the reply has reached the client, or never will."""


@define(eq=False, repr=False, slots=False)
class StepRunner:
    """Sends a client's steps until the first has run, and hands out their pops."""

    _runtime: Runtime
    _confirmations: Confirmations
    _pop_barrier: PopBarrier

    def run(
        self,
        client: StepClient,
        batch: StepBatch,
        routing: Routing,
        budget: Budget | None = None,
    ) -> Deferred[list[Reply]]:
        """
        Run a client's steps in their order, at least the first one, and return the
        outcomes of those that have run.

        :param budget: by default, a new one for a Redis client.
        """
        runtime = self._runtime
        if budget is None:
            budget = Budget.begin(runtime.settings, runtime.now(), waits=True)

        # Avoid a coroutine for the first request: it adds a tenth to the cost.
        def answered(outcomes: list[Reply]) -> list[Reply] | Deferred[list[Reply]]:
            if not (isinstance(outcomes[0], int) or is_lost_pop(outcomes[0], batch)):
                return outcomes
            send = partial(self._send, client)
            return ensureDeferred(
                until_run(runtime, send, batch, routing, budget, outcomes=outcomes)
            )

        return self._send(client, batch, routing, budget).addCallback(answered)

    def _send(
        self, client: StepClient, batch: StepBatch, routing: Routing, budget: Budget
    ) -> Deferred[list[Reply]]:
        """Make one request, and keep the primary from undoing its pops meanwhile."""
        # Check the batch, too: the last try of a blocked pop is routed as a write, but
        # may fetch a pop.
        if DECISION not in (routing.needs, batch.needs):
            return client.send(batch, routing, budget)

        def answered(
            outcomes: list[Reply] | Failure,
        ) -> list[Reply] | Deferred[list[Reply]]:
            self._confirmations.end(pop_request)
            if not isinstance(outcomes, Failure):
                return [self.hand_out(client, outcome) for outcome in outcomes]
            if budget.waits and is_lost_pop(outcomes.value, batch):
                return [cast(Unanswered, outcomes.value)]
            return fail(outcomes)

        pop_request = self._confirmations.begin()
        sending = maybeDeferred(client.send, batch, routing, budget)
        if budget.waits:  # Only Redis clients wait.
            sending.addCallback(self.pass_barrier, client)
        return sending.addBoth(answered)

    def pass_barrier(
        self, outcomes: list[Reply], client: StepClient
    ) -> list[Reply] | Deferred[list[Reply]]:
        """
        Return outcomes once their client can read all writes that their pops have seen.
        If it cannot, such an outcome becomes ``Unanswered``, and the primary undoes it.
        """
        # The last pop of a request has seen all that the others have seen.
        pops = [one for one in outcomes if isinstance(one, Popped)]
        if not pops or self._pop_barrier.is_passed(pops[-1], client.past):
            return outcomes
        return ensureDeferred(self._wait_at_barrier(outcomes, pops[-1], client.past))

    async def _wait_at_barrier(
        self, outcomes: list[Reply], pop: Popped, past: Payload
    ) -> list[Reply]:
        if await self._pop_barrier.wait(pop, past):
            return outcomes
        lost = Unanswered(MAYBE_EXECUTED)
        return [lost if isinstance(one, Popped) else one for one in outcomes]

    def hand_out(self, client: StepClient, outcome: Reply) -> Reply:
        """
        Return an outcome, and confirm its pops when its reply is sent.  If the client
        is gone, return ``ClientLeft``; the primary then undoes the pops.
        """
        if isinstance(outcome, Popped):
            if not client.takes_pops():
                return ClientLeft()
            on_sent = self._confirmations.hold(outcome.receipts, client.past)
            client.when_sent(outcome, on_sent)
        return outcome
