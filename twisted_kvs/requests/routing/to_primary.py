"""
Sends requests to the primary: conditional writes (R23), and the commands that it puts
into one order (R30).

Invariant: no other replica decides while the primary is only slow.  A decision waits
until there is a primary that this node reaches, or its time is up.  Any other ordered
request leaves the order when the primary is silent: it goes to the next replica, and at
last to any node.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import KW_ONLY, dataclass

from msgspec.structs import replace
from twisted.internet.task import deferLater

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Name, join
from twisted_kvs.core.errors import (
    KVSError,
    NotServing,
    Overloaded,
    PeerError,
    PeerUnreachable,
    Unanswered,
    ValueDamaged,
)
from twisted_kvs.core.messages.peer import DAMAGED_VALUE, NOT_PRIMARY, Refused
from twisted_kvs.core.messages.results import Changed, Result
from twisted_kvs.core.payload import Payload
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.probes import Probes
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.replication.takeover import Takeover
from twisted_kvs.requests.in_flight import InFlight
from twisted_kvs.requests.request import KeyRequest

from .forwarding import Forwarder, unanswered

LOOK_S = 0.002
"""How often to look whether a granted write has arrived here."""
RETRY_S = 0.1
"""How often to look for a primary after the first second."""
NO_PRIMARY = "this node reaches no primary, so nothing was written; try again"


@dataclass(eq=False, repr=False)
class PrimaryRouter:
    """Routes requests to the primary."""

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    _: KW_ONLY
    primary_order: PrimaryOrder
    takeover: Takeover
    probes: Probes
    forwarder: Forwarder
    in_flight: InFlight

    async def ask(self, request: KeyRequest) -> Result | KeyRequest:
        """
        Return the answer of the primary.

        :returns: the request, if this node must execute it as the primary, or if it is
            not ordered any more and goes on as a plain one.
        :raises Unanswered: if a replica may have executed it.
        :raises NotServing: if no primary was reached in time.
        """
        runtime, request = self.runtime, self._after_all_seen(request)
        if request.waits:
            request = self.forwarder.with_id(request)
        began, settings = runtime.now(), runtime.settings
        while (primary := self._find_primary()) != self.members.me:
            sent_at, is_busy = runtime.now(), False
            error: KVSError = NotServing(NO_PRIMARY)
            try:
                if primary is not None and self._may_send(primary, request):
                    return await self._send(primary, request)
            except Unanswered as silence:
                assert primary is not None
                request = self.forwarder.to_repeat(request, silence, primary, sent_at)
            except NotServing:
                is_busy = runtime.now() - sent_at > settings.write_try_s[0]
            except (Overloaded, ValueDamaged) as refusal:
                if isinstance(refusal, ValueDamaged) and not request.conditional:
                    return await self._leave_order(request, primary)
                if isinstance(refusal, ValueDamaged) or not request.waits:
                    raise request.worded(refusal) from None
                is_busy, error = True, refusal
            if is_busy and request.waits:
                # The time at a busy replica does not count as a wait for a primary.
                began = runtime.now()
                deadline = min(began + settings.request_s, request.waits_until)
                request = replace(request, deadline=deadline)
            waits = self._goes_on_waiting(request, primary, began)
            if waits:
                is_long = runtime.now() - began > settings.request_s
                wait_s = RETRY_S if is_long else settings.busy_wait_s
                await deferLater(runtime.clock, wait_s)
            request.check_client()
            if not waits:
                return await self._give_up(request, primary, error)
        return self.forwarder.with_time(request)

    async def _give_up(
        self, request: KeyRequest, primary: Name | None, error: KVSError
    ) -> Result | KeyRequest:
        """Let a request go on without the primary, or raise the last ``error``."""
        if not isinstance(error, Overloaded):
            if not request.conditional:
                is_silent = primary is not None and self.members.peer(primary).silent
                return await self._leave_order(request, primary if is_silent else None)
            if self.replica_set.committer.full:
                return request  # It gets the error of the disk.
        raise request.worded(error)

    def _after_all_seen(self, request: KeyRequest) -> KeyRequest:
        """What a client has seen here is fresh there, too, even without a payload."""
        replica = self.replica_set.replica
        here = replica.durable.closed
        if not request.operation.reads and not (here and request.options.steps):
            # This loads the values, so steps do without it if they can.
            here = replica.has(request.keys)
        vector, lamport = request.payload
        return replace(request, payload=Payload(join(vector, here), lamport))

    def _find_primary(self) -> Name | None:
        """Return the primary, or a member that reaches it; None if there is neither."""
        primary_order, me = self.primary_order, self.members.me
        self.takeover.advance()
        if primary_order.is_primary:
            return me
        queue = primary_order.queue()
        if queue and queue[0] != me:
            return queue[0]
        if not queue:
            # A replica may have begun to serve since its last message.
            for name in self.members.replicas():
                if name != me:
                    self.probes.start(name)
        return self.takeover.objector if queue and primary_order.unreachable() else None

    def _may_send(self, primary: Name, request: KeyRequest) -> bool:
        """Return whether to send a request now; else probe the primary."""
        peer = self.members.peer(primary)
        # If it gets no answer, the result of such a request may stay unknown.
        if peer.silent or (request.once and peer.failed_since is not None):
            self.probes.start(primary)
            return False
        return True

    async def _send(self, name: Name, request: KeyRequest) -> Result:
        """
        Send a request to the primary, once.

        :raises Unanswered: if it may have been executed.
        :raises KVSError: if it was not.
        """
        # A replica passes it on if it still reaches one of these.
        result = await self._try(name, request, self.primary_order.unreachable())
        await self._receive(request, result)
        return result

    async def _try(
        self, name: Name, request: KeyRequest, tried: tuple[Name, ...]
    ) -> Result:
        if tried or request.options.tried:
            request = request.with_options(tried=tried)
        try:
            answer = await self.forwarder.try_patiently(name, request)
        except PeerUnreachable:
            self.probes.start(name)
            raise NotServing(NO_PRIMARY) from None
        except PeerError:
            raise unanswered(request) from None
        if not isinstance(answer, Refused):
            return answer
        if answer.status == Overloaded.status:
            raise Overloaded(answer.message)
        if answer.message.endswith(DAMAGED_VALUE):
            raise ValueDamaged(answer.message)
        if answer.status in (Unanswered.status, KVSError.status):
            raise Unanswered(answer.message)
        # The two nodes disagree about the queue, until they exchange their headers.
        self.probes.start(name)
        raise NotServing(answer.message)

    def _goes_on_waiting(
        self, request: KeyRequest, primary: Name | None, began: float
    ) -> bool:
        """Return whether a request waits for a primary that it has not reached yet."""
        settings, now = self.runtime.settings, self.runtime.now()
        if primary is not None:
            peer = self.members.peer(primary)
            if now - max(began, peer.answered_at) >= settings.write_try_s[0]:
                peer.silent = True
            if peer.silent and not request.conditional:
                return False
        elif self.replica_set.committer.full and not self.primary_order.queue():
            return False
        if request.conditional:
            wait_s, spare_s = settings.failover_s, settings.busy_wait_s
            left_s = request.limit - settings.answer_reserve_s - now
        else:
            # It needs time for another replica: more if one has not answered already.
            wait_s, left_s = settings.handover_s, self.forwarder.left(request)
            spare_s = (
                settings.read_try_s if request.options.tried else settings.read_hedge_s
            )
        waited_s = max(now - began, self.takeover.vacant_s)
        return waited_s < wait_s and left_s > spare_s and not self.in_flight.stopping

    async def _leave_order(
        self, request: KeyRequest, failed: Name | None
    ) -> Result | KeyRequest:
        """
        Send a request to the next replica in the queue, as a plain one.

        All nodes choose the same one, so their clients still see each other's writes.

        :param failed: the primary, if it is silent or cannot run the request.
        :returns: the request, if that replica is this node or does not answer either.
        """
        members, forwarder = self.members, self.forwarder
        queue = self.primary_order.queue()
        skipped = [n for n in queue if n == failed or members.peer(n).silent]
        request = self.forwarder.with_time(request).with_options(
            ordered=False, skipped=(*skipped, *self.primary_order.unreachable())
        )
        left_out = (*skipped, *request.options.tried)
        name = next((name for name in queue if name not in left_out), members.me)
        if name == members.me or members.skipped(name):
            return request
        if not request.operation.reads:
            answer = await forwarder.write(request, [name])
            if not isinstance(answer, KeyRequest):
                await self._receive(request, answer)
            return answer
        return await forwarder.forward(request, [name]) or request

    async def pass_on(self, request: KeyRequest, sender: Name) -> Result | Refused:
        """
        Answer a forwarded request for the primary at a node that is not the primary.

        It is passed on if its sender has lost contact with the primary; else refused.
        """
        primary = self._find_primary()
        if primary in request.options.tried and primary != sender:
            assert primary is not None
            if self._may_send(primary, request):
                with suppress(NotServing):
                    return await self._try(primary, request, ())
        elif primary not in (None, self.members.me):
            assert primary is not None
            self.probes.start(primary)
        return Refused(NOT_PRIMARY, f"{self.members.me} is not the primary")

    async def _receive(self, request: KeyRequest, answer: Result) -> None:
        """Wait until this node has the write, so that its next reader finds it."""
        runtime, replica = self.runtime, self.replica_set.replica
        until = runtime.now() + runtime.settings.push_ack_s
        while (
            isinstance(answer, Changed)
            and replica.holds_all
            and replica.lacks(request.key, answer.payload.vector)
            and runtime.now() < until
        ):
            await deferLater(runtime.clock, LOOK_S)
