"""Creates the parts that make the replicas converge, and connects them."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import Deferred

from twisted_kvs.cluster.wiring import ClusterParts
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.messages.peer import PeerAnswer, PeerRequest
from twisted_kvs.metrics import Parts
from twisted_kvs.peers.api import PeerTransport

from .catch_up.delta_receiver import DeltaReceiver
from .catch_up.delta_sender import DeltaSender
from .catch_up.pulls import Pulls
from .catch_up.seed_join import SeedJoin
from .compaction.absence import AbsenceCompaction
from .compaction.backpressure import Backpressure
from .compaction.compactor import Compactor
from .compaction.store_pass import CompactionPasses
from .failover.handover import Handover
from .failover.last_copy import LastCopy
from .failover.takeover import Takeover
from .gossip.deltas import GossipDeltas
from .gossip.exchange import Gossip
from .gossip.rounds import GossipRounds
from .gossip.routes import GossipRoutes
from .gossip.running import Exchanges
from .gossip.vectors import PeerVectors
from .lost_writes import LostWrites
from .messaging.messenger import Messenger
from .messaging.peer_problems import PeerProblems
from .messaging.polls import Polls
from .messaging.probes import Probes
from .messaging.site_routes import IdleRemotePeers, SiteFetchLock
from .old_disks import OldDisks
from .own_standing import OwnStanding
from .primary import PrimaryOrder
from .pushes.large_values import LargeValues
from .pushes.primary_copies import PrimaryCopies
from .pushes.receiver import PushReceiver
from .pushes.sender import Pushes
from .replica_set import ReplicaSet
from .speculation import SpeculativeWrites


class ReplicationParts(Parts):
    """The parts of ``replication/``; each is created after those that it uses."""

    def __init__(
        self,
        cluster: ClusterParts,
        *,
        transport: PeerTransport,
        first_view: View,
        answer_peer: Callable[[Name, int, PeerRequest], Deferred[PeerAnswer]],
        is_stopping: Callable[[], bool],
    ) -> None:
        """
        :param answer_peer: answers a message that a poll has brought.
        :param is_stopping: returns whether the node refuses new requests.
        """
        runtime, members = cluster.runtime, cluster.members
        replica, committer = cluster.replica, cluster.committer
        storage = cluster.storage

        # What this node and its peers have, and which of them is the primary.
        self.replica_set = ReplicaSet(runtime, members, replica, committer)
        self.standing = OwnStanding(
            runtime, members, self.replica_set, replica, committer
        )
        self.speculative = SpeculativeWrites(runtime, self.replica_set, replica)
        self.lost_writes = LostWrites(
            runtime, members, self.replica_set, replica, committer, self.standing
        )
        self.old_disks = OldDisks(
            runtime, members, self.replica_set, replica, committer
        )
        self.primary_order = PrimaryOrder(
            members, self.replica_set, replica, committer, self.standing
        )

        # Messages to peers.
        self.messenger = Messenger(
            runtime,
            members,
            self.replica_set,
            replica,
            committer,
            self.standing,
            self.lost_writes,
            self.primary_order,
            cluster.protocol,
            cluster.listeners,
            transport,
        )
        self.probes = Probes(runtime, self.messenger)
        self.polls = Polls(runtime, members, self.messenger, answer=answer_peer)
        self.problems = PeerProblems(runtime)

        # Eager pushes, and the deltas that fill their gaps.
        self.large_values = LargeValues(
            runtime, members, replica, storage, self.messenger
        )
        self.primary_copies = PrimaryCopies(
            runtime, members, self.replica_set, self.primary_order
        )
        self.pushes = Pushes(
            runtime,
            members,
            self.replica_set,
            replica,
            committer,
            self.messenger,
            self.large_values,
            self.primary_copies,
        )
        self.delta_sender = DeltaSender(
            runtime,
            members,
            self.replica_set,
            replica,
            storage,
            self.standing,
            self.lost_writes,
        )
        self.delta_receiver = DeltaReceiver(
            runtime,
            self.replica_set,
            replica,
            committer,
            self.standing,
            self.messenger,
            self.polls,
            self.lost_writes,
            self.old_disks,
        )
        self.site_lock = SiteFetchLock(runtime, members, self.messenger)
        self.pulls = Pulls(
            runtime,
            members,
            self.replica_set,
            replica,
            committer,
            self.standing,
            self.messenger,
            self.polls,
            self.delta_receiver,
            self.site_lock,
        )
        self.push_receiver = PushReceiver(
            runtime,
            members,
            self.replica_set,
            self.speculative,
            replica,
            committer,
            self.large_values,
            self.pulls,
            self.old_disks,
            self.delta_receiver,
        )

        # Gossip.
        self.idle_peers = IdleRemotePeers(
            runtime, members, self.replica_set, replica, self.messenger
        )
        self.peer_vectors = PeerVectors(
            runtime,
            members,
            self.replica_set,
            replica,
            committer,
            self.standing,
            cluster.view_changes,
            self.messenger,
            self.lost_writes,
            self.problems,
        )
        self.gossip_deltas = GossipDeltas(
            runtime,
            members,
            self.replica_set,
            replica,
            self.standing,
            self.delta_sender,
            self.delta_receiver,
            self.pulls,
            self.large_values,
            self.problems,
        )
        self.gossip_routes = GossipRoutes(
            committer, self.polls, self.idle_peers, self.site_lock
        )
        self.gossip = Gossip(
            runtime,
            self.messenger,
            self.peer_vectors,
            self.gossip_deltas,
            self.gossip_routes,
        )
        self.exchanges = Exchanges(
            runtime,
            members,
            self.standing,
            self.messenger,
            self.problems,
            self.idle_peers,
            self.gossip,
        )
        self.gossip_rounds = GossipRounds(
            runtime, members, self.replica_set, replica, self.idle_peers, self.exchanges
        )

        # Failover, and joining.
        self.takeover = Takeover(
            runtime,
            members,
            self.replica_set,
            self.speculative,
            replica,
            committer,
            self.primary_order,
            self.messenger,
            self.probes,
            self.pulls,
        )
        self.last_copy = LastCopy(
            runtime,
            members,
            self.replica_set,
            replica,
            self.standing,
            self.messenger,
            self.exchanges,
            is_stopping,
        )
        self.handover = Handover(
            runtime,
            members,
            self.replica_set,
            replica,
            committer,
            self.primary_order,
            self.messenger,
            self.probes,
            self.takeover,
            self.exchanges,
            self.last_copy,
        )
        self.seed_join = SeedJoin(
            runtime,
            members,
            first_view,
            cluster.view_changes,
            self.standing,
            self.messenger,
            is_stopping=is_stopping,
        )

        # Compaction.
        self.backpressure = Backpressure(runtime, members, self.replica_set, replica)
        self.absences = AbsenceCompaction(
            runtime, members, self.replica_set, replica, committer, storage
        )
        self.passes = CompactionPasses(
            runtime, self.backpressure, replica, committer, storage, self.absences
        )
        self.compactor = Compactor(
            runtime,
            members,
            self.replica_set,
            replica,
            committer,
            storage,
            self.standing,
            self.messenger,
            self.absences,
            self.passes,
        )
