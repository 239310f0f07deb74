"""The causal payload that a node keeps for its Redis clients, which send none."""

from __future__ import annotations

from twisted_kvs.core.causality import join, leq
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.replica.outcomes import Frontier
from twisted_kvs.core.replica.replica import Replica


class SessionPast:
    """All durable writes that the Redis clients of this node have seen or made."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.past: Payload = EMPTY_PAYLOAD
        self._covering: Frontier | None = None
        """A durable state that covers ``past``; while it is current, reads compare no
        version vectors."""

    def advance(self) -> bool:
        """
        Count this node's whole store as seen by the clients.  Return False, and change
        nothing, if the store lacks a write that they have seen or that a stored write
        depends on.
        """
        durable = self._replica.durable
        if durable is not self._covering:
            # A causally closed version vector covers all that this turn shows.
            if durable.closed is not durable.vv or not leq(
                self.past.vector, durable.vv
            ):
                return False
            self.past = Payload(durable.vv, durable.lamport)
            self._covering = durable
        return True

    def learn(self, payload: Payload) -> None:
        """
        Join a causal payload into the session, so that later reads see its writes.
        """
        covering = self._covering
        if covering is None or not leq(payload.vector, covering.vv):
            vector, lamport = self.past
            self.past = Payload(
                join(vector, payload.vector), max(lamport, payload.lamport)
            )
            self._covering = None
