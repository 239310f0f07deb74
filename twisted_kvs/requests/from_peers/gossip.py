"""
Answers the messages by which a peer learns what this node has, and fetches it.

Rules: R15, roles; R19, gossip.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.peer import Hello, HelloAnswer, Pull, PullAnswer
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.catch_up.delta_sender import DeltaSender
from twisted_kvs.replication.failover.takeover import Takeover
from twisted_kvs.replication.gossip.exchange import Gossip
from twisted_kvs.replication.gossip.running import Exchanges
from twisted_kvs.replication.gossip.vectors import PeerVectors
from twisted_kvs.replication.messaging.answerers import Answerers, Asker
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.pushes.primary_copies import PrimaryCopies
from twisted_kvs.requests.early_answers.for_peers import AcknowledgedWrites
from twisted_kvs.requests.routing.keepalive import KeepAlive

from .forwarded import ForwardedRequests


@dataclass(eq=False, repr=False)
class IncomingHellos:
    """
    Answers ``Hello``, which opens gossip and also carries news for other parts: a
    takeover, recent reads, work that will block its sender's event loop, and the
    forwarded requests that its sender waits for.
    """

    members: Members
    replica: Replica
    gossip: Gossip
    peer_vectors: PeerVectors
    exchanges: Exchanges
    takeover: Takeover
    keepalive: KeepAlive
    forwarded: ForwardedRequests
    acknowledged: AcknowledgedWrites

    def register(self, answerers: Answerers) -> None:
        """Answer ``Hello``."""
        answerers.add(Hello, self._answer)

    async def _answer(self, asker: Asker, hello: Hello) -> HelloAnswer:
        # Handle a takeover first, so that the answer covers every write that this node
        # made as the primary.
        peer, takeover = asker.name, self.takeover.of(hello.site)
        has_objection = hello.takes_over and await takeover.objects(peer)
        answer = self.gossip.answer_hello(peer, hello)
        answer = self.acknowledged.cover_in_hello(answer)
        self.members.heard_gossip(peer)
        if hello.blocks:
            self.members.expect_silence(peer)
        if not hello.awaits:
            self.exchanges.pass_on_signs_of_life(peer)
        self.peer_vectors.learn_hello(peer, hello)
        if self.replica.recent_reads:
            self.replica.recent_reads.known.add(hello.reads)
        if has_objection or hello.awaits:
            awaited_ids = self.keepalive.without_silent(hello.awaits)
            running_ids = self.forwarded.works_on(awaited_ids)
            return replace(answer, objects=has_objection, works_on=running_ids)
        return answer


@dataclass(eq=False, repr=False)
class IncomingPulls:
    """Answers ``Pull`` with the writes that its sender lacks."""

    replica: Replica
    messenger: Messenger
    delta_sender: DeltaSender
    primary_copies: PrimaryCopies
    acknowledged: AcknowledgedWrites

    def register(self, answerers: Answerers) -> None:
        """Answer ``Pull``."""
        answerers.add(Pull, self._answer)

    async def _answer(self, asker: Asker, pull: Pull) -> PullAnswer:
        return await self.acknowledged.cover_in_pull(
            lambda: self._durable_writes(asker.name, pull)
        )

    def _durable_writes(self, peer: Name, pull: Pull) -> PullAnswer:
        delta = self.delta_sender.offer_pulled(peer, pull)
        header = self.messenger.header()
        dropped = {} if header.whole else dict(self.replica.durable.dropped)
        lease = self.primary_copies.grant_lease(peer)
        return PullAnswer(header, delta, dropped, lease=lease)
