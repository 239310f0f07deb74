"""
Decides which writes travel within a gossip exchange, and applies those that arrive.

A delta is the set of writes that a peer lacks.  It stays out of the exchange if it is
too large: the peer then pulls it in parts.  It is not sent at all while a push is
bringing a large value that the delta would repeat.

Rules: R12, stable; R41, links between sites.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import (
    Name,
)
from twisted_kvs.core.errors import (
    KVSError,
    ValueDamaged,
)
from twisted_kvs.core.messages.peer import (
    Delta,
    Exchange,
    Header,
    Standing,
    Vectors,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.catch_up.delta_receiver import DeltaReceiver
from twisted_kvs.replication.catch_up.delta_sender import DeltaSender
from twisted_kvs.replication.catch_up.pulls import Pulls
from twisted_kvs.replication.messaging.peer_problems import PeerProblems
from twisted_kvs.replication.messaging.site_routes import crosses_sites
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.pushes.large_values import LargeValues
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime


@dataclass(frozen=True, slots=True, kw_only=True)
class Offer:
    """What the node that starts an exchange sends, and what it asks for in return."""

    delta: Delta | None
    """The writes that the peer lacks, if they travel in the exchange."""
    is_too_large: bool
    """Whether the peer should pull these writes instead."""
    wants_delta: bool
    wants_one_part: bool
    """Whether the peer should withhold a delta that needs several messages."""
    pulls_withheld_delta: bool
    """Whether this node pulls such a delta at once, and not in a later exchange."""


@dataclass(eq=False, repr=False)
class GossipDeltas:
    """Makes and takes the deltas of gossip exchanges."""

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    standing: OwnStanding
    delta_sender: DeltaSender
    delta_receiver: DeltaReceiver
    pulls: Pulls
    large_values: LargeValues
    problems: PeerProblems

    def offer(self, peer: Name, header: Header, vectors: Vectors) -> Offer:
        """Make the offer to a peer that has sent this header and these vectors."""
        is_cross_site = crosses_sites(self.members, peer)
        delta, is_too_large = self._delta_for(peer, header, vectors)
        return Offer(
            delta=delta,
            is_too_large=is_too_large,
            wants_delta=self.replica.holds_all and self.standing.pulling,
            wants_one_part=is_cross_site or not self.delta_receiver.wants_parts,
            pulls_withheld_delta=is_cross_site,
        )

    async def take_offered(self, peer: Name, request: Exchange) -> None:
        """Apply the delta that a peer has sent, or begin to pull a larger one."""
        if request.delta is not None:
            try:
                await self.apply(peer, request.delta, request.vectors, asked_at=None)
            except KVSError as error:
                self.problems.warn(peer, error)
        if request.pull_me and crosses_sites(self.members, peer):
            self.pull_large(peer, request.vectors)
        elif request.pull_me:
            self.pulls.pull_soon(peer)

    def make_wanted(self, peer: Name, request: Exchange) -> Delta | None:
        """Make the delta that a peer asks for; None if it gets none now."""
        if not request.wants or self._awaits_push(request.header, request.vectors):
            return None
        return self.delta_sender.offer(
            peer, request.vectors.vv, one_part=request.one_part
        )

    def _delta_for(
        self, peer: Name, header: Header, vectors: Vectors
    ) -> tuple[Delta | None, bool]:
        """
        Make the delta that a peer lacks, if it fits into one part.

        :returns: the delta, and whether the peer should pull it instead, as it is too
            large.
        """
        if not header.holds_all or self._awaits_push(header, vectors):
            return None, False
        try:
            delta = self.delta_sender.offer(peer, vectors.vv, one_part=True)
        except ValueDamaged as error:
            self.problems.warn(peer, error)
            return None, False
        return delta, delta is None

    def _awaits_push(self, header: Header, vectors: Vectors) -> bool:
        """Whether a delta would repeat a large value that is being pushed to a peer."""
        is_serving = header.standing is Standing.SERVING
        return is_serving and self.large_values.is_under_way(vectors.vv)

    async def apply(
        self, peer: Name, delta: Delta, vectors: Vectors, asked_at: float | None
    ) -> None:
        """
        Apply a peer's delta.  Then take the peer's vectors as its report, the writes
        that compaction may count as confirmed by it.

        :param asked_at: when this node asked for the delta, if it did.
        """
        boot_id = self.members.peer(peer).boot_id
        await self.delta_receiver.take(peer, delta, asked_at)
        # Ignore the report if the peer has restarted since: it may have lost its data.
        if self.members.peer(peer).boot_id == boot_id:
            self.replica_set.learn_report(peer, vectors)

    def pull_large(self, peer: Name, vectors: Vectors) -> None:
        """
        Pull a delta that a peer at another site has withheld, and then take the peer's
        vectors as its report of the writes that it has.  Gossip with the peer
        goes on meanwhile.
        """
        members, replica_set = self.members, self.replica_set
        if not (self.replica.holds_all and self.standing.pulling):
            return
        state = replica_set.of(peer)
        before = members.last_loss, state.reported_at

        def on_pulled(_: bool) -> None:
            if (members.last_loss, state.reported_at) == before:
                replica_set.learn_report(peer, vectors)

        connect_s = self.runtime.settings.gossip_connect_s
        self.pulls.pull(peer, connect_s=connect_s, large=True).addCallback(on_pulled)
