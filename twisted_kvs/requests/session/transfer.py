"""
Carries a session from one node to another, for ``KVS.SESSION``.

A client takes the causal payload of its node as a token, and hands it to another node.
Its reads there then see all that it has seen or written at the first node.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.reads import ReadRequests
from twisted_kvs.requests.session_past import SessionPast
from twisted_kvs.requests.steps.barriers import Barriers


@define(eq=False, repr=False, slots=False)
class SessionTransfer:
    """Hands out the session's causal payload, and takes that of another node."""

    _past: SessionPast
    _door: Door
    _members: Members
    _replica: Replica
    _reads: ReadRequests
    _barriers: Barriers

    async def export(self) -> Payload:
        """Return a payload with which a client goes on at another node."""
        await self._past.settle()
        self._catch_up()
        return self._past.payload

    async def adopt(self, packed: Payload) -> bool:
        """Join another node's session; return whether its writes have arrived."""
        payload, members = self._replica.durable.expand(packed), self._members
        if members.sites.own or not members.is_replica:
            # Wait before joining the payload, or the node's other clients would wait.
            arrived = await self._barriers.barrier(payload)
            self._past.learn(payload)
            return arrived is not None
        self._past.learn(payload)
        await self._reads.wait_for(payload)
        return self._catch_up()

    def _catch_up(self) -> bool:
        return self._door.serves and self._past.advance()
