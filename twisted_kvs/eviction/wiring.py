"""Creates the parts that keep the data below its cap, and connects them."""

from __future__ import annotations

from twisted_kvs.cluster.wiring import ClusterParts
from twisted_kvs.metrics import Parts
from twisted_kvs.replication.wiring import ReplicationParts

from .capacity import Capacity
from .census import Census
from .evictions import Evictions
from .evictor import Evictor
from .holdings import Holdings
from .outdated import OutdatedWrites
from .quotas import Quotas
from .read_sharing import ReadSharing
from .readable_size import ReadableSize
from .room import Room
from .victims import Victims


class EvictionParts(Parts):
    """The parts of ``eviction/``, but not ``Renewals``, which needs ``requests/``."""

    def __init__(self, cluster: ClusterParts, replication: ReplicationParts) -> None:
        runtime, members = cluster.runtime, cluster.members
        replica, committer = cluster.replica, cluster.committer
        storage = cluster.storage
        self.victims = Victims(runtime, replica, storage)
        self.read_sharing = ReadSharing(
            runtime, members, replication.replica_set, replica, replication.messenger
        )
        self.readable_size = ReadableSize(
            runtime, replica, committer, storage, replication.compactor.rows
        )
        self.capacity = Capacity(
            runtime,
            members,
            replication.replica_set,
            committer,
            storage,
            replication.standing,
            replication.backpressure,
            self.victims,
            self.readable_size,
        )
        self.evictions = Evictions(
            members,
            replica,
            committer,
            replication.standing,
            replication.compactor,
            replication.backpressure,
            runtime.key_rules,
            self.victims,
            self.read_sharing,
        )
        self.outdated = OutdatedWrites(
            runtime,
            replication.replica_set,
            replica,
            committer,
            storage,
            replication.absences,
            replication.messenger,
            self.evictions,
        )
        self.evictor = Evictor(
            runtime,
            replica,
            committer,
            replication.compactor,
            replication.compactor.rows,
            replication.absences,
            self.victims,
            self.readable_size,
            self.capacity,
            self.evictions,
        )

        # The limits for the writes of the owner of keys.
        self.census = Census(runtime, replica, storage, self.victims)
        self.room = Room(
            runtime,
            members,
            replication.replica_set,
            committer,
            storage,
            self.census,
            self.readable_size,
            self.evictor,
        )
        self.quotas = Quotas(runtime, holdings=Holdings(runtime, replica, storage))
