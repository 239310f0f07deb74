"""
Sends requests to the replica that decides: conditional writes (R23), and those that it
puts into one order (R30).

Another replica is asked only if the first one cannot: it refuses because it cannot
serve or store, cannot be connected to, or is believed dead.  If it got a conditional
write and does not answer, no other one decides: it may have granted the write.  Nor
does another one count an increment (R33).  Any other ordered request then goes to the
next one, and at last to any node.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
from twisted.internet.task import deferLater

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Name, join
from twisted_kvs.core.errors import (
    NotServing,
    Overloaded,
    PeerError,
    PeerUnreachable,
    SlowDisk,
    Unanswered,
)
from twisted_kvs.core.messages import NOT_DECIDING, Refused
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.results import (
    Changed,
    Result,
)
from twisted_kvs.replication.deciders import Deciders
from twisted_kvs.replication.group import Group

from .forwarding import Forwarder, unanswered
from .request import KeyRequest

LOOK_S = 0.002
"""How often to look whether a granted write has arrived here."""


class Deciding:
    """Asks the replica that decides."""

    def __init__(
        self,
        runtime: Runtime,
        members: Members,
        group: Group,
        *,
        deciders: Deciders,
        forwarder: Forwarder,
    ) -> None:
        self._runtime = runtime
        self._members = members
        self._group = group
        self._deciders = deciders
        self._forwarder = forwarder

    async def ask(self, request: KeyRequest) -> Result | KeyRequest:
        """
        Return the answer of the replica that decides.

        :returns: the request, if this node has to decide it, or if an ordered one has
            to go on as a plain one.
        :raises Unanswered: if that replica got the request and did not answer.
        :raises NotServing: if the replicas do not agree in time which one decides.
        """
        replica = self._group.replica
        # What a client has seen here is fresh there, too, even without a payload.
        here = replica.durable.closed
        if not request.operation.reads and not (here and request.options.steps):
            # This loads the values, so steps do without it if they can.
            here = replica.has(request.keys)
        seen = join(request.payload.vector, here)
        request = msgspec.structs.replace(
            request, payload=Payload(seen, request.payload.lamport)
        )
        while True:
            answer, request = await self._ask_all(request)
            if answer is not None and not isinstance(answer, Refused):
                await self._receive(request, answer)
                return answer
            if answer is None or not request.conditional:
                return request.with_options(ordered=False)
            if self._forwarder.left(request) <= 0:
                raise NotServing(f"{answer.message}; try again")
            await deferLater(self._runtime.clock, self._runtime.settings.busy_wait_s)

    async def _ask_all(
        self, request: KeyRequest
    ) -> tuple[Result | Refused | None, KeyRequest]:
        """
        Ask one replica after the other, until one decides.

        :returns: its answer; a refusal if one says that another one decides; None if
            this node does.  And the request, which names those that cannot decide.
        """
        await self._deciders.settled()
        elsewhere: Refused | None = None
        limits = list(self._runtime.settings.write_try_s)
        for name, queued in self._order(request):
            options = request.options
            if name == self._members.me:
                if elsewhere is None:
                    return None, request
                continue
            limit_s = self._forwarder.left(request)
            if not request.conditional:
                # A replica that has no queue answers as well as any other one.
                if not (queued or elsewhere) and self._members.is_replica:
                    break
                if not limits or limit_s <= 0:
                    break
                if self._members.skipped(name):
                    request = request.with_options(skipped=(*options.skipped, name))
                    continue
            if not request.once:
                limit_s = min(limit_s, limits[0])
            try:
                answer = await self._try(name, request, limit_s)
            except Unanswered:
                if request.once:
                    raise
                answer, limits = None, limits[1:]
            if isinstance(answer, Result):
                return answer, request
            if answer is not None and answer.status == NOT_DECIDING:
                elsewhere = answer
            else:
                request = request.with_options(tried=(*options.tried, name))
        return elsewhere, request

    def _order(self, request: KeyRequest) -> Iterator[tuple[Name, bool]]:
        """List the replicas in the queue, and then those whose place is unknown."""
        tried = request.options.tried
        queue = self._deciders.queue(tried)
        for name in queue:
            yield name, True
        for name in self._members.replicas():
            if name not in queue and name not in tried and name != self._members.me:
                yield name, False

    async def _try(
        self, name: Name, request: KeyRequest, limit_s: float
    ) -> Result | Refused | None:
        """
        Ask one replica.

        :returns: None if it cannot be connected to.
        :raises Unanswered: if it may have executed the request.
        """
        try:
            answer = await self._forwarder.try_one(name, request, max(limit_s, 0.001))
        except PeerUnreachable:
            return None
        except PeerError:
            raise unanswered(request) from None
        if isinstance(answer, Refused):
            # Another one must not decide because this one is busy.
            if answer.status == Overloaded.status:
                raise Overloaded(answer.message)
            if answer.status == SlowDisk.status:
                raise SlowDisk(answer.message)
        return answer

    async def _receive(self, request: KeyRequest, answer: Result) -> None:
        """Wait until this node has the write, so that its next reader finds it."""
        runtime, replica = self._runtime, self._group.replica
        until = runtime.now() + runtime.settings.push_ack_s
        while (
            isinstance(answer, Changed)
            and replica.holds_all
            and replica.lacks(request.key, answer.payload.vector)
            and runtime.now() < until
        ):
            await deferLater(runtime.clock, LOOK_S)
