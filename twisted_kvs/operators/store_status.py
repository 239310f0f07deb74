"""What a node reports about its store: the data, compaction and the disk."""

from __future__ import annotations

from dataclasses import dataclass

from attrs import define

from twisted_kvs.core.causality import as_dict
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.eviction.capacity import Capacity
from twisted_kvs.eviction.evictor import Evictor
from twisted_kvs.eviction.outdated import OutdatedWrites
from twisted_kvs.eviction.readable_size import ReadableSize
from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.store import SqliteStorage

from .outage_trends import OutageTrends, full_in_s


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreFigures:
    """What ``INFO`` shows of a node's store."""

    size_bytes: int
    data_bytes: int
    """What counts for the cap: the keys and values that clients can read."""
    evicted_keys: int
    commits_fail: bool
    """Whether commits fail, because the disk is full or the store is locked."""


@define(eq=False, repr=False, slots=False)
class StoreStatus:
    """Describes the store of a node for operators; it changes nothing."""

    _runtime: Runtime
    _replica: Replica
    _committer: Committer
    _storage: SqliteStorage
    _compactor: Compactor
    _evictor: Evictor
    _readable_size: ReadableSize
    _capacity: Capacity
    _outdated: OutdatedWrites
    _trends: OutageTrends

    def figures(self) -> StoreFigures:
        """Return the size and health of the store."""
        return StoreFigures(
            size_bytes=self._storage.size_bytes,
            data_bytes=self._readable_size.durable_bytes,
            evicted_keys=self._evictor.evicted,
            commits_fail=self._committer.is_failing,
        )

    def contents(self) -> dict[str, object]:
        """Return the fields of the status that say which writes the store holds."""
        replica, durable = self._replica, self._replica.durable
        return {
            "version_vector": as_dict(durable.vv),
            "clock": as_dict(replica.reported_clock),
            "lamport": durable.lamport,
            "versions": self._storage.count(),
            "size_bytes": self._storage.size_bytes,
            "data": self._data(),
            "unfolded": self._committer.result.unfolded,
            "floor": as_dict(durable.floor),
            "compaction": self._compaction(),
        }

    def health(self) -> dict[str, object]:
        """Return the fields of the status that say whether the disk takes commits."""
        return {
            "commits": self._committer.commits,
            "disk": self._disk(),
            "disk_full": self._committer.disk_full,
        }

    def _data(self) -> dict[str, object]:
        settings, evictor = self._runtime.settings, self._evictor
        usage, bypass = self._storage.usage, self._replica.bypass
        return {
            "bytes": self._readable_size.durable_bytes,
            "bytes_max": settings.data_bytes_max,
            "tombstone_bytes": usage.tombstones,
            "policy": settings.eviction_policy,
            "evicted_keys": evictor.evicted,
            "dropped_writes": self._outdated.dropped,
            "refuses_writes": evictor.refuses,
            "other_caps": list(self._capacity.other_caps()),
            "bypassed": bypass.members if bypass else [],
        }

    def _compaction(self) -> dict[str, object]:
        compactor, trends = self._compactor, self._trends
        blocked = trends.blocked_s().items()
        blocked_s = {name: round(seconds, 1) for name, seconds in blocked}
        return {
            "stable": as_dict(compactor.stable),
            "passes": compactor.passes,
            "compacted": compactor.compacted,
            "seals": compactor.seals,
            "blocked_s": blocked_s,
            "blocked_since": {
                name: round(at.wall_us / 1e6)
                for name, at in trends.blocked_since.items()
            },
            "waiting_bytes": trends.waiting_bytes(),
            "missing": compactor.missing(),
        }

    def _disk(self) -> dict[str, object]:
        free, _ = self._storage.disk_space() or (None, None)
        growth = round(self._trends.growth_bytes_per_s(), 1)
        return {
            "free_bytes": free,
            "growth_bytes_per_s": growth,
            "full_in_s": full_in_s(free, growth),
        }
