"""
Anti-entropy by gossip: one exchange, which brings two nodes up to date with each other.

In each round a node starts an exchange with a random peer (``rounds.py``).  Suppose
that A has the version vector ``{A: 5, B: 2}``, and B has ``{A: 3, B: 4}``:

1. A sends ``Hello`` with a digest: a hash of its version vector and its view.
2. B has another digest, so it answers with its version vector.  If the digests were
   equal, the exchange would end here, as most exchanges of an idle cluster do.
3. A sends ``Exchange`` with its own version vector, and pushes a delta: the writes
   that B lacks, ``A:4`` and ``A:5``.
4. B applies them, and answers with the writes that A lacks, ``B:3`` and ``B:4``.
5. A applies these pulled writes.  Both now have ``{A: 5, B: 4}``.

Rule: R19, gossip.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.messages.peer import (
    Exchange,
    ExchangeAnswer,
    Header,
    Hello,
    HelloAnswer,
    PeerAnswer,
    Vectors,
)
from twisted_kvs.metrics import Outcome
from twisted_kvs.replication.messaging.answerers import Answerers
from twisted_kvs.replication.messaging.messenger import Messenger

from .deltas import GossipDeltas
from .routes import GossipRoutes
from .vectors import PeerVectors


@dataclass(eq=False, repr=False)
class Gossip:
    """Both sides of an exchange; the numbers refer to the steps above."""

    runtime: Runtime
    messenger: Messenger
    peer_vectors: PeerVectors
    gossip_deltas: GossipDeltas
    gossip_routes: GossipRoutes

    # The node that starts the exchange.

    async def exchange_with(self, peer: Name) -> Outcome:
        """
        Compare version vectors with a peer, and swap the writes that either one lacks.

        :raises PeerError: if the peer does not answer properly.
        :raises DiskFull: if this node cannot store the peer's writes.
        """
        # Step 1.  Note the own state first: it may change before the answer arrives.
        mine = self.peer_vectors.own_state()
        answer = await self._ask(peer, Hello(mine.header))
        if not isinstance(answer, HelloAnswer):
            return Outcome.REFUSED
        self.gossip_routes.heard_answer(peer, answer)

        if answer.vectors is None:
            self.peer_vectors.learn_equal_answer(peer, mine, answer)
            outcome = Outcome.EQUAL
        elif self.peer_vectors.is_wiped_ex_member(peer, View(answer.vectors.view)):
            outcome = Outcome.REFUSED
        else:
            self.peer_vectors.learn_different_answer(peer, mine, answer)
            if self.gossip_routes.has_no_news(peer, answer):
                outcome = Outcome.EQUAL
            else:
                outcome = await self._push_and_pull(peer, answer.header, answer.vectors)

        if outcome is not Outcome.REFUSED:
            self.gossip_routes.exchanged(peer, mine.at.steady_s, answer)
        return outcome

    async def _push_and_pull(
        self, peer: Name, header: Header, theirs: Vectors
    ) -> Outcome:
        # Step 3.
        offer = self.gossip_deltas.offer(peer, header, theirs)
        asked_at = self.runtime.now()
        request = Exchange(
            header=self.messenger.header(),
            vectors=self.messenger.vectors(peer),
            delta=offer.delta,
            pull_me=offer.is_too_large,
            wants=offer.wants_delta,
            one_part=offer.wants_one_part,
        )
        answer = await self._ask(peer, request)
        if not isinstance(answer, ExchangeAnswer):
            return Outcome.REFUSED

        # Step 5.
        self.peer_vectors.learn(peer, answer.vectors)
        if answer.delta is not None:
            await self.gossip_deltas.apply(peer, answer.delta, answer.vectors, asked_at)
        elif offer.pulls_withheld_delta:
            self.gossip_deltas.pull_large(peer, answer.vectors)
        return Outcome.EXCHANGED

    async def _ask(self, peer: Name, request: Hello | Exchange) -> PeerAnswer:
        settings = self.runtime.settings
        return await self.messenger.ask(
            peer,
            request,
            connect_s=settings.gossip_connect_s,
            total_s=settings.gossip_total_s,
        )

    # The node that answers.

    def answer_hello(self, peer: Name, hello: Hello) -> HelloAnswer:
        """Compare the digests, and send the vectors only if they differ."""
        # Step 2.
        header = self.messenger.header()
        is_equal = hello.header.digest == header.digest
        return HelloAnswer(
            header,
            vectors=None if is_equal else self.messenger.vectors(peer),
            objects=self.gossip_routes.objects_to_fetch(peer, hello),
            poll_me=self.gossip_routes.wants_polls(peer),
        )

    async def answer_exchange(self, peer: Name, request: Exchange) -> ExchangeAnswer:
        """
        Apply the writes that the peer has sent, and return the writes that it lacks.
        """
        # Step 4.
        self.peer_vectors.learn(peer, request.vectors)
        await self.gossip_deltas.take_offered(peer, request)
        delta = self.gossip_deltas.make_wanted(peer, request)
        return ExchangeAnswer(
            header=self.messenger.header(),
            vectors=self.messenger.vectors(peer),
            delta=delta,
        )

    def register(self, answerers: Answerers) -> None:
        """Answer ``Exchange``.  ``IncomingHellos`` calls ``answer_hello``."""
        answerers.add(
            Exchange, lambda asker, request: self.answer_exchange(asker.name, request)
        )
