"""Creates the parts that answer operators."""

from __future__ import annotations

from twisted_kvs.cluster.wiring import ClusterParts
from twisted_kvs.eviction.wiring import EvictionParts
from twisted_kvs.metrics import Parts
from twisted_kvs.replication.messaging.answerers import Answerers
from twisted_kvs.replication.wiring import ReplicationParts
from twisted_kvs.requests.wiring.requests import RequestParts

from .conflicts import Conflicts
from .first_contact import FirstContact
from .key_counts import KeyCounter
from .missing_auth_file import MissingAuthFile
from .outage_trends import OutageTrends
from .peer_status import PeerStatus
from .reports import NodeStatus
from .sides import Side
from .store_status import StoreStatus
from .view_changes import ViewRequests


class OperatorParts(Parts):
    """The parts of ``operators/``."""

    def __init__(
        self,
        cluster: ClusterParts,
        replication: ReplicationParts,
        eviction: EvictionParts,
        requests: RequestParts,
    ) -> None:
        runtime, members = cluster.runtime, cluster.members
        replica, committer = cluster.replica, cluster.committer
        storage = cluster.storage
        self.view_requests = ViewRequests(
            runtime,
            members,
            replica,
            committer,
            replication.standing,
            cluster.view_changes,
            replication.messenger,
            replication.last_copy,
        )
        self.conflicts = Conflicts(
            runtime, members, replica, storage, replication.messenger
        )
        self.key_counter = KeyCounter(runtime, requests.reading.reads)
        self.trends = OutageTrends(
            runtime,
            members,
            replication.replica_set,
            replica,
            committer,
            storage,
            replication.compactor,
            eviction.readable_size,
            replication.primary_order,
        )
        self.missing_auth_file = MissingAuthFile(
            runtime, members, replication.replica_set
        )
        self.first_contact = FirstContact(runtime, members, replication.primary_order)
        self.side = Side(
            runtime,
            members,
            replication.replica_set,
            replication.standing,
            replication.primary_order,
        )
        self.peer_status = PeerStatus(
            runtime, members, replication.replica_set, replica
        )
        self.store_status = StoreStatus(
            runtime,
            replica,
            committer,
            storage,
            replication.compactor,
            eviction.evictor,
            eviction.readable_size,
            eviction.capacity,
            eviction.outdated,
            self.trends,
        )
        self.reports = NodeStatus(
            runtime,
            members,
            replica,
            committer,
            cluster.protocol,
            replication.standing,
            replication.primary_order,
            replication.seed_join,
            replication.peer_vectors,
            requests.redis.pattern_report,
            requests.redis.crossings,
            requests.routing.majority,
            self.trends,
            self.store_status,
            self.peer_status,
        )

    def register(self, answerers: Answerers) -> None:
        """Add the messages of peers that these parts answer."""
        self.view_requests.register(answerers)
        self.conflicts.register(answerers)
