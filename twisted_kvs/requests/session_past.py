"""
Keeps Redis clients from reading an older value than one that they have seen.

An HTTP client sends a causal payload, which names the writes that it has seen.  A Redis
client sends none.  Say that the primary, node 0, has run ``SET k new``, and the write
has not reached the replica node 2.  A client of node 2 sends::

    GET k       node 2 asks the primary       "new"
    READONLY
    GET k       node 2 reads its own store    "old", if it remembered nothing

So the node keeps the payload for its clients, in ``SessionPast.payload``.  The first
answer adds the write to it.  The second ``GET`` then finds that the store lacks a write
of the payload.  Node 2 fetches that write, and answers "new".  If it cannot get the
write in time, as in a partition, it still answers "old".

A payload for each connection would not be enough: an application with a pool may send
the two reads on different connections.  So all Redis clients of a node share a payload.

The parts in ``session/`` send ``payload`` with each request, and pass the result to
``learn_result`` or ``learn_direct``.  ``Door`` calls ``advance`` before it lets a
``GET`` read the store without a request.

The example is ``test_session`` in ``resp/test_direct_reads.py``.
``docs/internals/protocol/requests.md`` says how a read waits for its payload.

Rules: R14, read; R28, lost writes.
"""

from __future__ import annotations

from twisted.internet.defer import Deferred

from twisted_kvs.core.causality import EMPTY, VersionVector, including, join, leq
from twisted_kvs.core.messages.forwards import DirectAnswer
from twisted_kvs.core.messages.results import Rejected, Result, WriteOutcome
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.replica.outcomes import Frontier
from twisted_kvs.core.replica.records.cuts import below
from twisted_kvs.core.replica.replica import Replica

from .early_answers.settling import Settler
from .read_state import DECLINED, Declined


class SessionPast:
    """
    All writes that the Redis clients of this node have seen or made.

    At a proxy of a new cluster, ``payload.vector`` is ``{}``.  After two ``INCR n`` it
    is ``{"10.0.0.9:8080#99a773828230c089": 2}``: the first two writes of the primary's
    process.  The primary must have these writes before it answers the next read.
    """

    def __init__(self, replica: Replica, settler: Settler) -> None:
        self._replica, self._settler = replica, settler
        self.payload: Payload = EMPTY_PAYLOAD
        """Covers the durable ones among these writes."""
        self.written: VersionVector = EMPTY
        """For WAIT: a vector that covers the writes of the clients' commands, whichever
        node has made them."""
        self._covering: Frontier | None = None
        """A durable state that covers ``payload``; while it is current, reads compare
        no version vectors."""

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
                self.payload.vector, durable.vv
            ):
                return False
            self.payload = Payload(durable.vv, durable.lamport)
            self._covering = durable
        return True

    def learn(self, payload: Payload) -> None:
        """
        Join a causal payload into the session, so that later reads see its writes.
        """
        covering = self._covering
        if covering is None or not leq(payload.vector, covering.vv):
            vector, lamport = self.payload
            self.payload = Payload(
                join(vector, payload.vector), max(lamport, payload.lamport)
            )
            self._covering = None

    def learn_result(self, result: Result) -> None:
        """Join the result of a request into the session; raise a rejection."""
        self.learn(result.payload)
        if isinstance(result, Rejected):
            raise result.error
        if isinstance(result, WriteOutcome) and result.executed and not result.early:
            self.written = including(self.written, result.executed.last)

    def learn_direct(self, answer: DirectAnswer | Declined) -> list[bytes] | Declined:
        """Join the answer to a direct read into the session; return its replies."""
        if answer is DECLINED:
            return DECLINED
        self.learn(self._replica.durable.expand(Payload(answer.vector, answer.lamport)))
        return DECLINED if answer.is_declined else answer.replies

    def known_writes(self) -> VersionVector:
        """Return the writes that this node has stored, or has shown to its clients."""
        durable = self._replica.durable
        return join(durable.expand(self.payload).vector, durable.vv)

    def without_lost(self, vector: VersionVector) -> VersionVector:
        """Return a vector without the writes that the cluster has declared lost."""
        return below(vector, self._replica.durable.cuts)

    async def settle(self) -> None:
        """
        Wait until the writes that clients saw in early answers are committed, so that
        ``payload`` covers all writes that clients have seen.
        """
        await self._settler.settle_all()

    def settle_within(self, limit_s: float) -> Deferred[bool]:
        """
        Wait until all writes that clients have seen are durable; False on timeout.
        """
        return self._settler.settle_within(limit_s)

    def learn_settled(self, vector: VersionVector) -> None:
        """Join writes that clients saw before their commit, and that are safe now."""
        self.learn(Payload(vector, 0))
        self.written = join(self.written, vector)

    def forget_written(self) -> None:
        """Let WAIT cover no earlier write: the clients that wrote are disconnected."""
        self.written = EMPTY
