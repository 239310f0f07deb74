"""What a node reports about its store: the data, compaction and the disk."""

from __future__ import annotations

from dataclasses import dataclass

from attrs import define

from twisted_kvs.core.causality import as_dict
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.status import CapUsage, Compaction, Disk
from twisted_kvs.eviction.capacity import Capacity
from twisted_kvs.eviction.evictor import Evictor
from twisted_kvs.eviction.outdated import OutdatedWrites
from twisted_kvs.eviction.readable_size import ReadableSize
from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.store import SqliteStorage

from .outage_trends import OutageTrends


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

    def cap_usage(self) -> CapUsage:
        """Return the size of the data, and what its cap has done."""
        settings, bypass = self._runtime.settings, self._replica.bypass
        return CapUsage(
            bytes=self._readable_size.durable_bytes,
            bytes_max=settings.data_bytes_max,
            tombstone_bytes=self._storage.usage.tombstones,
            policy=settings.eviction_policy,
            evicted_keys=self._evictor.evicted,
            dropped_writes=self._outdated.dropped,
            refuses_writes=self._evictor.refuses,
            other_caps=list(self._capacity.other_caps()),
            bypassed=list(bypass.members) if bypass else [],
        )

    def compaction(self) -> Compaction:
        """Return what compaction has done, and what blocks it."""
        compactor, trends = self._compactor, self._trends
        return Compaction(
            stable=as_dict(compactor.stable),
            passes=compactor.passes,
            compacted=compactor.compacted,
            seals=compactor.seals,
            blocked_s={name: round(s, 1) for name, s in trends.blocked_s().items()},
            blocked_since={
                name: round(at.wall_us / 1e6)
                for name, at in trends.blocked_since.items()
            },
            waiting_bytes=trends.waiting_bytes(),
            missing=compactor.missing(),
        )

    def disk(self) -> Disk:
        """Return when the disk will be full."""
        free, _ = self._storage.disk_space() or (None, None)
        return Disk.forecast(free, self._trends.growth_bytes_per_s())
