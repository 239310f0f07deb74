"""
Runs the blocking commands of Redis clients, such as BRPOP and XREAD BLOCK.

The command waits in a queue at a primary.  When a write gives it something to return,
the primary sends that outcome to this node.  A pop waits at the primary of the whole
cluster, and a read at the primary of this node's site.

This node sends the command again from time to time; each is a try.  So the command
survives a failover or a lost message.

Rules: R43, pops; R44, blocked clients.
"""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from twisted_kvs.commands.command import RedisCall
from twisted_kvs.commands.replies import (
    Encoded,
    NoArray,
    Popped,
    Reply,
    Shaped,
    unpack_reply,
)
from twisted_kvs.commands.steps import StepPlan, plan
from twisted_kvs.core.errors import (
    KVSError,
    NotPrimary,
    NotServing,
    Overloaded,
    SlowDisk,
    StorageFull,
    Unanswered,
)
from twisted_kvs.core.messages.requests import StepKind, Wait
from twisted_kvs.core.payload import Payload
from twisted_kvs.requests.budget import Budget
from twisted_kvs.requests.queues.confirmations import OnReplySent
from twisted_kvs.requests.request import ClientLeft
from twisted_kvs.requests.steps.sending import Routing, StepBatch
from twisted_kvs.resp.client import RedisClient

RETRY_S = 0.1
"""The pause after a try that has failed with a transient error."""
_LEASE_TRIES = 5
"""
The primary drops a blocked command from its queue if this many tries in a row do not
arrive.
"""
_TRANSIENT = NotPrimary, NotServing, Overloaded, SlowDisk, Unanswered
"""After these errors the client goes on waiting.  Other errors end its command; a full
disk ends a pop, but not a read."""


class BlockingCommand:
    """One call of a blocking command, from its first try to its reply."""

    def __init__(self, client: RedisClient, call: RedisCall, timeout_s: float) -> None:
        self._client, self._call, self._node = client, call, client.shared.node
        self._began = self._node.runtime.now()
        self._deadline = self._began + timeout_s
        self._plan: StepPlan | None = None
        self._must_close = False
        self._timeout_reply: Reply = NoArray()
        self._received: tuple[bytes, Payload, int] | None = None
        """The outcome that the primary has sent, its causal payload, and the id that
        ``Confirmations.begin`` has returned."""
        self._sleep: Deferred[None] | None = None
        self._wait_id = self._node.blocked.add(self)

    def serve(self, outcome: bytes, past: Payload) -> None:
        """Take the outcome that the primary has sent."""
        if self._received is None:
            pop_id = self._node.confirmations.begin(self._began)
            self._received = outcome, past, pop_id
            self.wake()

    def wake(self) -> None:
        """End the pause between two tries."""
        if self._sleep is not None:
            self._sleep.cancel()

    def interrupt(self, reply: Reply) -> None:
        """End the wait with this reply, unless the command gets an outcome first."""
        self._timeout_reply, self._deadline = reply, self._began
        self.wake()

    def hang_up(self) -> None:
        """End the wait; without an outcome, close the connection and send no reply."""
        self._must_close, self._deadline = True, self._began
        self.wake()

    async def run(self) -> Reply:
        """Wait for the command's reply; a timeout gives nil."""
        client = self._client
        client.blocking = self
        try:
            outcome = await self._wait()
        finally:
            client.blocking, client.is_blocked = None, False
            # As in Redis, the time spent blocked does not count for the later commands
            # as time that they have waited for a slow script.
            client.input_at = self._node.runtime.now()
            self._node.blocked.remove(self._wait_id)
            if self._received is not None:
                self._node.confirmations.end(self._received[2])
        if outcome is not None:
            return outcome[0] if isinstance(outcome, list) else outcome
        client.closes_after_reply |= self._must_close
        return Encoded(b"") if self._must_close else self._timeout_reply

    async def _wait(self) -> Reply:
        """Return the outcome of the command; None if it has timed out."""
        now = self._node.runtime.now
        only_reads = must_read = not self._call.command.writes
        while True:
            pause_s = self._node.blocked.renew_s
            try:
                # Try a read first: it needs no primary and no disk space, and it
                # replaces XREAD's $ by an id.
                outcome = await self._try(StepKind.READS) if must_read else None
                must_read = only_reads
                outcome = outcome or await self._try(StepKind.DECISION)
                if outcome is not None:
                    return outcome
                must_read = False
            except KVSError as error:
                if type(error) in _TRANSIENT:
                    pause_s = RETRY_S
                elif not (only_reads and isinstance(error, StorageFull)):
                    raise
            if self._client.input_ended or self._client.has_left():
                self.hang_up()
            if self._received is None and (left_s := self._deadline - now()) > 0:
                await self._pause(min(pause_s, left_s))
            outcome = await self._take_received()
            if self._received is not None:
                return outcome
            if now() >= self._deadline - 1e-6:
                break
        if self._received is None:
            with suppress(KVSError):
                if (outcome := await self._try(StepKind.WRITES)) is not None:
                    return outcome
        return await self._take_received()

    async def _pause(self, seconds: float) -> None:
        # A blocked client must not use up the node's limit for running requests.
        requests = self._client.shared.state.clients.requests
        requests.used -= 1
        seconds = self._node.blocked.until_tick(seconds)
        self._sleep = deferLater(self._node.runtime.clock, seconds)
        with suppress(CancelledError):
            await self._sleep
        self._sleep = None
        requests.used += 1

    async def _try(self, needs: StepKind) -> Reply:
        """
        Send the command to its primary; return None if it has no outcome yet.

        :param needs: with ``DECISION``, the primary queues the command if it must wait.
            ``READS`` only looks for an outcome.  ``WRITES`` marks the last try, which
            takes the command out of the queue, and so need not wait for a new primary.
        """
        client, node, last = self._client, self._node, needs is StepKind.WRITES
        waited_s = node.runtime.now() - self._began
        lease_s = _LEASE_TRIES * node.blocked.renew_s
        again = client.is_blocked
        wait = Wait(self._wait_id, waited_s, lease_s, again=again, last=last)
        token, planned = client.token(), self._plan
        if planned is None or planned.step.token != token:
            planned = self._plan = plan([self._call], {}, token)
        batch = StepBatch.of(replace(planned, step=replace(planned.step, wait=wait)))
        if needs is StepKind.READS:
            routing = client.routing(needs, batch.plans)
        else:
            rule, recent = node.site_rules.of([planned]), not client.has_used_keys
            is_global = self._call.command.writes or not rule.is_local
            site = "" if is_global else node.members.sites.own
            majority = rule.needs_majority
            routing = Routing(
                needs=needs, ordered=True, recent=recent, site=site, majority=majority
            )
        [outcome] = await node.steps.run(self, batch, routing)
        client.has_used_keys = True
        if not isinstance(outcome, Shaped):
            return self._accept(outcome)
        client.is_blocked = True
        if words := [word for word in outcome.items if isinstance(word, bytes)]:
            self._call, self._plan = replace(self._call, words=words), None
        return None

    async def _take_received(self) -> Reply:
        """
        Return the outcome that the primary has sent.  If its pop must be undone, forget
        it, and return None.
        """
        if self._received is None:
            return None
        packed, past, pop_id = self._received
        if self._node.members.sites.own:
            await self._node.barriers.bring_to_site(past)
        self._client.shared.session.past.learn(past)
        steps, blocked = self._node.steps, self._node.blocked
        passed = steps.pass_barrier([unpack_reply(packed)], self)
        [outcome] = await passed if isinstance(passed, Deferred) else passed
        if not isinstance(outcome, Unanswered):
            return self._accept(steps.hand_out(self, outcome))
        # Wait on with a new ticket: the primary regards the old one as served.
        self._node.confirmations.end(pop_id)
        blocked.remove(self._wait_id)
        self._received, self._wait_id = None, blocked.add(self)
        return None

    def _accept(self, outcome: Reply) -> Reply:
        """Return an outcome, or raise it; None if the client has left while blocked."""
        # Close the connection only if the command was blocked.  After a pop that did
        # not block, the client's next commands still run, as in Redis.
        if isinstance(outcome, ClientLeft) and self._has_waited():
            self.hang_up()
            return None
        if isinstance(outcome, KVSError):
            raise outcome
        if not isinstance(outcome, Popped):
            self._client.token()  # Check the access token again; it may expire.
        return outcome

    def _has_waited(self) -> bool:
        return self._client.is_blocked or self._received is not None

    # The next members implement ``StepClient``.

    @property
    def past(self) -> Payload:
        return self._client.past

    def send(
        self, batch: StepBatch, routing: Routing, budget: Budget
    ) -> Deferred[list[Reply]]:
        # Send even if the client has left: the last try takes it out of the queue.
        steps = self._client.shared.session.steps
        return steps.send(batch, routing, budget, lambda: False)

    def takes_pops(self) -> bool:
        self._client.token()  # Check the access token again; it may expire.
        # A client that has closed its direction of the connection may be a dead worker,
        # which would lose the element.  So, as in Redis, it gets no element after it
        # was blocked.  A pop that did not block is treated like LPOP.
        is_gone = self._has_waited() and self._client.input_ended
        return not is_gone and self._client.takes_pops()

    def when_sent(self, outcome: Popped, settle: OnReplySent) -> None:
        self._client.when_sent(outcome, settle)
