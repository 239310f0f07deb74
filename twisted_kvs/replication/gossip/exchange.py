"""
Gossip: one exchange, after which two nodes have each other's writes.

A replica sends each new write to the others once.  If the network is cut at that
moment, they miss it, and without gossip they would differ forever.  To repeat the
message until it arrives would not be enough: its sender may die after only one peer has
it.  So nodes regularly compare what they have, whoever wrote it.

A version vector says how many writes a node has from each writer.  Suppose that A and B
have each taken two writes during a partition::

    A has {A: 5, B: 2}                         B has {A: 3, B: 4}

    1.  Hello: a hash of A's vector            ---->
    2.                                         <----  HelloAnswer: {A: 3, B: 4}
    3.  Exchange: {A: 5, B: 2}, writes A4 A5   ---->
    4.                                         <----  ExchangeAnswer: writes B3 B4
    5.  A stores them

    A has {A: 5, B: 4}                         B has {A: 5, B: 4}

Step 3 is the push, and step 4 the pull.  The writes that one node lacks are called a
delta.  The hash is called the digest, and also covers the view, the list of members.
If the digests are equal, the exchange ends with step 2, and B sends no vector.  So in
an idle cluster an exchange is two small messages, however many keys there are.

Twice a second, ``rounds.py`` picks a random peer, and ``running.py`` calls
``Gossip.exchange_with``.  If a message is lost, a later round repairs the same gap.

The case is ``test_one_exchange_repairs_both_nodes`` in
``replication/gossip/test_exchange.py``.  All cases:
``docs/internals/protocol/replication.md``.  Rule: R19, gossip.
"""

from __future__ import annotations

from dataclasses import dataclass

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
from twisted_kvs.runtime.environment import Runtime

from .deltas import GossipDeltas
from .routes import GossipRoutes
from .vectors import PeerVectors


@dataclass(eq=False, repr=False)
class Gossip:
    """
    Both sides of an exchange; the numbers refer to the steps above.

    On a first reading, skip each line with ``gossip_routes``.  It has no effect if all
    nodes are at one site, and can connect to each other.
    """

    runtime: Runtime
    messenger: Messenger
    """Sends requests to peers, and builds the headers and vectors that they carry."""
    peer_vectors: PeerVectors
    """
    Remembers which writes each peer has.  A node may forget a deleted key only when all
    members have the delete.
    """
    gossip_deltas: GossipDeltas
    """
    Reads the writes that a peer lacks from the store, and stores those that arrive.
    """
    gossip_routes: GossipRoutes
    """
    Saves messages between distant sites, and helps nodes that accept no connections.
    """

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
            # The digests are equal, so the peer has exactly the writes of ``mine``.
            self.peer_vectors.learn_equal_answer(peer, mine, answer)
            outcome = Outcome.EQUAL
        elif self.peer_vectors.is_wiped_ex_member(peer, View(answer.vectors.view)):
            # A removed node has restarted without its data.  Do not draw it back in.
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
        """Send a peer the writes that it lacks, and store those that it sends back."""
        # Step 3.  A delta that does not fit into one message is left out, and
        # ``pull_me`` tells the peer to fetch it in parts.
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
            # A peer at another site leaves out a large delta.  Fetch it separately, so
            # that gossip goes on while it crosses the slow line.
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
        """
        Let this object answer ``Exchange`` requests.

        ``Hello`` goes to ``requests/from_peers/gossip.py``, which calls
        ``answer_hello``.
        """
        answerers.add(
            Exchange, lambda asker, request: self.answer_exchange(asker.name, request)
        )
