"""
Lets one replica decide about conditional writes, so that only one of two wins (R23).

Another replica decides only if the first one cannot: it refuses because it cannot serve
or store, cannot be connected to, or is believed dead.  If it got the request and does
not answer, no other one decides: it may have granted the write.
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

from .forwarding import Forwarder
from .request import KeyRequest

LOOK_S = 0.002
"""How often to look whether a granted write has arrived here."""


class ConditionalWrites:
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
        """Ask the first one of ``deciders``."""
        self._runtime = runtime
        self._members = members
        self._group = group
        self._deciders = deciders
        self._forwarder = forwarder

    async def ask(self, request: KeyRequest) -> Result | KeyRequest:
        """
        Return the answer of the replica that decides.

        :returns: the request, if this node has to decide it.
        :raises Unanswered: if that replica got the request and did not answer.
        :raises NotServing: if the replicas do not agree in time which one decides.
        """
        replica, keys = self._group.replica, [write.key for write in request.writes]
        # What a client has seen here is fresh there, too, even without a payload.
        seen = join(request.payload.vector, replica.has(keys))
        request = msgspec.structs.replace(
            request, payload=Payload(seen, request.payload.lamport)
        )
        while True:
            answer, request = await self._ask_all(request)
            if answer is None:
                return request
            if not isinstance(answer, Refused):
                await self._receive(request, answer)
                return answer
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
        for name in self._order(request):
            if name == self._members.me:
                if elsewhere is None:
                    return None, request
                continue
            answer = await self._try(name, request)
            if isinstance(answer, Result):
                return answer, request
            if answer is not None and answer.status == NOT_DECIDING:
                elsewhere = answer
                continue
            tried = (*request.options.tried, name)
            options = msgspec.structs.replace(request.options, tried=tried)
            request = msgspec.structs.replace(request, options=options)
        return elsewhere, request

    def _order(self, request: KeyRequest) -> Iterator[Name]:
        """List the replicas that decide, and then those of which that is unknown."""
        tried = request.options.tried
        queue = self._deciders.queue(tried)
        yield from queue
        for name in self._members.replicas():
            if name not in queue and name not in tried and name != self._members.me:
                yield name

    async def _try(self, name: Name, request: KeyRequest) -> Result | Refused | None:
        """
        Ask one replica, with all the time that is left.

        :returns: None if it cannot be connected to.
        """
        try:
            left_s = self._forwarder.left(request)
            answer = await self._forwarder.try_one(name, request, max(left_s, 0.001))
        except PeerUnreachable:
            return None
        except PeerError:
            raise Unanswered(
                "a replica did not answer, and may have written the value: read the "
                "key, or repeat the request with the same Idempotency-Key"
            ) from None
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
