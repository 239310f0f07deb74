"""
Chooses the peers with which a node gossips in each round.

One peer is drawn at random, so that writes spread.  Members that are believed dead take
part in the draw: after a partition has healed, each side still believes the other dead.

The node also contacts members that have been silent, to learn whether they are alive;
new members, to measure their distance; and removed members that may not know of their
removal.  ``Node.beat`` calls ``round`` twice a second.

Rules: R16, view; R19, gossip.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import (
    leq,
)
from twisted_kvs.core.cluster.gossip import PeerShuffle
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.messaging.site_routes import (
    IdleRemotePeers,
    detours,
)
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime

from .running import Exchanges


@dataclass(eq=False, repr=False)
class GossipRounds:
    """Starts the exchanges of each round, and does not wait for them."""

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    idle_peers: IdleRemotePeers
    exchanges: Exchanges

    def __post_init__(self) -> None:
        self._shuffle = PeerShuffle()
        self._removed_shuffle = PeerShuffle()
        """Picks the next removed member to contact, among those that may not know of
        their removal."""
        self._next_removed_at = 0.0

    def round(self) -> None:
        """
        Start the exchanges of one gossip round: with the next member in a shuffled
        order, and with members that have been silent.
        """
        members, settings = self.members, self.runtime.settings
        if members.removed and self._has_passed_on_data():
            return
        now = self.runtime.now()
        targets = []
        random_peer = self._shuffle.draw(members.peers, self.runtime.rng)
        if random_peer is not None:
            targets.append(random_peer)
        suspects = set(members.liveness.suspects(now))
        for name in members.liveness.quiet(now):
            is_dead = name in suspects
            wait = settings.suspect_dial_s if is_dead else settings.probe_after_s / 2
            if name in members.peers and now - self.exchanges.started_at(name) >= wait:
                targets.append(name)
        # Measure the round trips to new peers soon: until then, the time limits are too
        # short for a far peer.
        targets += filter(members.sites.may_be_far, sorted(members.peers - suspects))
        if now >= self._next_removed_at:
            removed = self._removed_shuffle.draw(members.unaware(), self.runtime.rng)
            if removed is not None:
                self._next_removed_at = now + settings.suspect_dial_s
                targets.append(removed)
        for name in self.idle_peers.thin_out(targets) + detours(members):
            self.exchanges.start(name)

    def _has_passed_on_data(self) -> bool:
        """
        Whether this node, after its removal, may stop gossiping: a member has all of
        its data and knows its view.
        """
        own_vv, members = self.replica.applied.vv, self.members
        return any(
            leq(own_vv, self.replica_set.of(peer).vv) and members.knows_view(peer)
            for peer in members.peers
        )
