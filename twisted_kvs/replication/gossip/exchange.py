"""
Anti-entropy by gossip: exchanges that bring this node and one peer up to date with each
other (R19).

1. Each round starts an exchange with a random peer (``round``).
2. The two nodes compare their version vectors: first only a hash of them, and the
   vectors if the hashes differ (``_exchange_with``, ``answer_hello``).
3. Each sends a delta: the writes that the other node lacks (``_swap_deltas``,
   ``answer_exchange``).

One exchange is under way per peer.  The caller starts exchanges and does not wait for
them.

Rules: R12, stable; R15, roles; R16, view; R17, self-check; R19, gossip;
R28, lost writes; R34, garbage collection in CRDTs; R41, links between sites.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted.internet.defer import ensureDeferred

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import (
    Name,
)
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.errors import (
    KVSError,
)
from twisted_kvs.core.messages.peer import (
    Exchange,
    ExchangeAnswer,
    Header,
    Hello,
    HelloAnswer,
    PeerAnswer,
    Vectors,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.metrics import Outcome
from twisted_kvs.replication.catch_up.delta_receiver import DeltaReceiver
from twisted_kvs.replication.catch_up.delta_sender import DeltaSender
from twisted_kvs.replication.catch_up.pulls import Pulls
from twisted_kvs.replication.messaging.answerers import Answerers
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.messaging.peer_problems import PeerProblems
from twisted_kvs.replication.messaging.polls import Polls
from twisted_kvs.replication.messaging.site_routes import (
    IdleRemotePeers,
    crosses_sites,
)
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.storage.committer import Committer

from .deltas import GossipDeltas
from .vectors import PeerVectors


@dataclass(eq=False, repr=False)
class Gossip:
    """Both sides of an exchange."""

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    committer: Committer
    standing: OwnStanding
    messenger: Messenger
    delta_sender: DeltaSender
    delta_receiver: DeltaReceiver
    pulls: Pulls
    polls: Polls
    peer_vectors: PeerVectors
    gossip_deltas: GossipDeltas
    problems: PeerProblems
    idle_peers: IdleRemotePeers

    async def exchange_with(self, peer: Name) -> Outcome:
        messenger, replica = self.messenger, self.replica
        mine, vv = messenger.header(), replica.durable.vv
        view = self.members.reported_view
        moment = self.runtime.moment()
        hello = await self._ask(peer, Hello(mine))
        if not isinstance(hello, HelloAnswer):
            return Outcome.REFUSED
        if hello.poll_me:
            ensureDeferred(self.polls.poll(peer))
        if hello.vectors is None:
            self.peer_vectors.learn_equal_digest(
                peer, mine, hello.header, vv, view, asked_at=moment.steady_s
            )
            self.replica_set.learn_writes(peer, moment, vv, hello.acknowledged(vv))
            self.idle_peers.exchanged(peer, moment.steady_s, hello.header.digest)
            return Outcome.EQUAL
        if self.peer_vectors.is_wiped_ex_member(peer, View(hello.vectors.view)):
            return Outcome.REFUSED
        if self.peer_vectors.learn(peer, hello.vectors):
            peer_vv = hello.vectors.vv
            acked_vv = hello.acknowledged(vv)
            self.replica_set.learn_writes(peer, moment, peer_vv, acked_vv)
        # Skip the deltas if nothing has changed: the digests of a proxy and a replica
        # differ even if both are idle.  But a peer that cannot connect to this node
        # learns only from an exchange which writes it lacks.
        if self.idle_peers.has_no_news(peer, hello.header.digest) and not hello.poll_me:
            outcome = Outcome.EQUAL
        else:
            outcome = await self._swap_deltas(peer, hello.header, hello.vectors)
        if outcome is not Outcome.REFUSED:
            self.idle_peers.exchanged(peer, moment.steady_s, hello.header.digest)
        return outcome

    async def _swap_deltas(
        self, peer: Name, header: Header, vectors: Vectors
    ) -> Outcome:
        """
        Send a peer the writes that it lacks, and take the writes that this node lacks.
        """
        messenger, replica = self.messenger, self.replica
        is_cross_site = crosses_sites(self.members, peer)
        delta, is_too_large = self.gossip_deltas.delta_for(peer, header, vectors)
        asked_at = self.runtime.now()
        answer = await self._ask(
            peer,
            Exchange(
                header=messenger.header(),
                vectors=messenger.vectors(peer),
                delta=delta,
                pull_me=is_too_large,
                one_part=is_cross_site or not self.delta_receiver.wants_parts,
                wants=replica.holds_all and self.standing.pulling,
            ),
        )
        if not isinstance(answer, ExchangeAnswer):
            return Outcome.REFUSED
        self.peer_vectors.learn(peer, answer.vectors)
        if answer.delta is not None:
            await self.gossip_deltas.apply_delta(
                peer, answer.delta, answer.vectors, asked_at
            )
        elif is_cross_site:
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

    def register(self, answerers: Answerers) -> None:
        """Answer ``Exchange``."""
        answerers.add(
            Exchange, lambda asker, request: self.answer_exchange(asker.name, request)
        )

    def answer_hello(self, peer: Name, request: Hello) -> HelloAnswer:
        """Compare the digests, and send the vectors only if they differ."""
        header = self.messenger.header()
        is_equal = request.header.digest == header.digest
        vectors = None if is_equal else self.messenger.vectors(peer)
        # A node with a full disk does not compete for the site's lock: it would fetch
        # in vain, and hold up its site.
        may_object = request.fetches and not self.committer.falls_behind
        objects = may_object and self.pulls.site_lock.objects(peer)
        return HelloAnswer(header, vectors, objects, poll_me=self.polls.expects(peer))

    def heard_hello(self, peer: Name, request: Hello) -> None:
        """
        Learn from a ``Hello``.  If the digests are equal, the sender has the same data
        as this node.
        """
        mine = self.messenger.header()
        if request.header.digest == mine.digest:
            vv, view = self.replica.durable.vv, self.members.reported_view
            self.peer_vectors.learn_equal_digest(
                peer, mine, request.header, vv, view, asked_at=None
            )

    async def answer_exchange(self, peer: Name, request: Exchange) -> ExchangeAnswer:
        """
        Apply the writes that the peer has sent, and return the writes that it lacks.
        """
        messenger = self.messenger
        self.peer_vectors.learn(peer, request.vectors)
        if request.delta is not None:
            try:
                await self.gossip_deltas.apply_delta(
                    peer, request.delta, request.vectors, asked_at=None
                )
            except KVSError as error:
                self.problems.warn(peer, error)
        if request.pull_me and crosses_sites(self.members, peer):
            self.gossip_deltas.pull_large(peer, request.vectors)
        elif request.pull_me:
            self.pulls.pull_soon(peer)
        delta = None
        if request.wants and not self.gossip_deltas.awaits_push(
            request.header, request.vectors
        ):
            delta = self.delta_sender.offer(
                peer, request.vectors.vv, one_part=request.one_part
            )
        return ExchangeAnswer(
            header=messenger.header(), vectors=messenger.vectors(peer), delta=delta
        )
