"""
Runs the steps (commands or transactions) of a client, and sends those again that a
replica has sent back without running them (``SentBack``).

The steps of all clients, Redis or HTTP, go through ``StepRunner.run``, so that
``Confirmations`` knows of each pop that a client gets.

Rules: R43, pops; R52, long steps; R53, majority keys.
"""

from __future__ import annotations

from itertools import takewhile
from typing import Literal, Protocol, assert_type

from attrs import define
from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twisted_kvs.commands.replies import Popped, Reply, SentBack
from twisted_kvs.core.errors import Overloaded, Unanswered, WritesLost
from twisted_kvs.core.messages.options import WHOLE_CLUSTER
from twisted_kvs.core.messages.requests import StepKind
from twisted_kvs.core.payload import Payload
from twisted_kvs.requests.queues.confirmations import Confirmations, OnReplySent
from twisted_kvs.requests.request import ClientLeft
from twisted_kvs.runtime.environment import Runtime

from .routes import StepRoutes
from .sending import Routing, StepBatch

_PAUSE_MIN_S, _PAUSE_MAX_S, _HTTP_WAIT_S = 0.005, 0.25, 0.5
"""The shortest and longest pause before a step that was not ready is sent again, and
for how long the step of an HTTP client is retried."""


class StepClient(Protocol):
    """The client of some steps: a Redis connection, or an HTTP request."""

    @property
    def waits(self) -> bool:
        """Whether the client has time for a second request, as Redis clients do."""

    @property
    def past(self) -> Payload:
        """A payload that covers the outcomes that ``send`` has returned."""

    def send(self, batch: StepBatch, routing: Routing) -> Deferred[list[Reply]]:
        """Send steps in one request; return the outcomes of those that have run."""

    def takes_pops(self) -> bool:
        """Return whether a reply may still reach the client."""

    def when_sent(self, outcome: Popped, settle: OnReplySent) -> None:
        """Call ``settle`` when the reply has reached the client, or never will."""


@define(eq=False, repr=False, slots=False)
class StepRunner:
    """Sends a client's steps until the first has run, and hands out their pops."""

    _runtime: Runtime
    _step_routes: StepRoutes
    _confirmations: Confirmations

    def run(
        self,
        client: StepClient,
        batch: StepBatch,
        routing: Routing,
        since: float | None = None,
    ) -> Deferred[list[Reply]]:
        """
        Run a client's steps in their order, at least the first one, and return the
        outcomes of those that have run.

        A step that is sent back has not run, so it is safe to send it again.
        ``StepResender`` handles the steps that may have run.

        :param since: when the first try was not ready.
        """
        began = self._runtime.now()
        # Check the batch, too: the last try of a blocked pop is routed as a write, but
        # may fetch a pop.
        if StepKind.DECISION in (routing.needs, batch.needs):
            running = self._decide(client, batch, routing, may_repeat=client.waits)
        else:
            running = client.send(batch, routing)
        return running.addCallback(
            self._send_again, client, batch, routing, since=since, began=began
        )

    def _send_again(
        self,
        outcomes: list[Reply],
        client: StepClient,
        batch: StepBatch,
        routing: Routing,
        *,
        since: float | None,
        began: float,
    ) -> list[Reply] | Deferred[list[Reply]]:
        """
        Return the outcomes, or send the first step again if it was sent back.

        :param since: when the first try was not ready; None if this is the first.
        :param began: when this try began.
        """
        if not isinstance(outcomes[0], int):
            return outcomes
        why = SentBack(outcomes[0])
        if why is SentBack.NOT_READY:
            now, settings = self._runtime.now(), self._runtime.settings
            # Count only the last wait: a lock may outlast many handovers.
            routing = self._step_routes.again(replace(routing, waited_s=0.0), began)
            if since is None:
                since = began = now
            waited_s = now - since
            limit_s = settings.redis_wait_s + settings.long_step_s
            if waited_s > (limit_s if client.waits else _HTTP_WAIT_S):
                raise Overloaded(
                    "the replica is still indexing a value, or a long command uses it; "
                    "try again"
                )
            pause_s = min(max(waited_s / 4, _PAUSE_MIN_S), _PAUSE_MAX_S)
            if now - began > pause_s:
                # Pause only briefly: the trip to a distant replica took long enough.
                pause_s = _PAUSE_MIN_S
            return deferLater(self._runtime.clock, pause_s).addCallback(
                lambda _: self.run(client, batch, routing, since)
            )
        if why is SentBack.ALONE:
            first = StepBatch.of(batch.plans[0])
            # Steps that have shared a request were routed like the strictest one.
            routing = replace(self._step_routes.again(routing, began), alone=True)
            return self.run(client, first, routing)
        if why is SentBack.MAJORITY:
            first = StepBatch.of(batch.plans[0])
            with_votes = replace(
                routing, ordered=True, site=WHOLE_CLUSTER, majority=True
            )
            return self.run(client, first, with_votes)
        assert_type(why, Literal[SentBack.LEAVE_SITE])
        # Equal pops of a pipeline share the trip; other steps stay at their site.
        pops = StepBatch()
        for plan in takewhile(batch.plans[0].__eq__, batch.plans):
            pops.add(StepBatch.of(plan))
        return self.run(client, pops, Routing(needs=StepKind.DECISION, ordered=True))

    def _decide(
        self,
        client: StepClient,
        batch: StepBatch,
        routing: Routing,
        *,
        may_repeat: bool,
    ) -> Deferred[list[Reply]]:
        """
        Run steps that may pop, and keep the primary from undoing their pops meanwhile.
        A single pop command that gets no answer is sent once more, as a new request.
        """

        def answered(
            outcomes: list[Reply] | Failure,
        ) -> list[Reply] | Deferred[list[Reply]]:
            self._confirmations.end(pop_request)
            first = outcomes.value if isinstance(outcomes, Failure) else outcomes[0]
            is_unknown = isinstance(first, Unanswered) and type(first) is not WritesLost
            if is_unknown and may_repeat and batch.is_lone_pop():
                return self._decide(client, batch, routing, may_repeat=False)
            if isinstance(outcomes, Failure):
                return fail(outcomes)
            return [self.hand_out(client, outcome) for outcome in outcomes]

        pop_request = self._confirmations.begin()
        return maybeDeferred(client.send, batch, routing).addBoth(answered)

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
