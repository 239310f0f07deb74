"""
Measures the data that counts for the cap: the keys and values that clients can read.

The store counts a value until it is told that the value has expired.  So a cache full
of expired values would evict live keys for each write.  Whenever the data seems to
exceed a limit, this node first takes the expired values out of the count.

Rules: R27, expiry; R45, eviction.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from attrs import define

from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.compaction.row_sweeper import RowSweeper
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.api import END, Expiry, is_full
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.store import SqliteStorage


@define(eq=False, repr=False, slots=False)
class ReadableSize:
    """Knows the size of the data of this replica."""

    _runtime: Runtime
    _replica: Replica
    _committer: Committer
    _storage: SqliteStorage
    _rows: RowSweeper

    def __attrs_post_init__(self) -> None:
        self.has_uncounted_expiries = False
        """Whether ``count_expired`` has left values for another call."""
        self._on_counted: Callable[[], None] = lambda: None

    def when_counted(self, callback: Callable[[], None]) -> None:
        """
        Set the function to call when ``count_expired`` needs a commit to take effect.
        """
        self._on_counted = callback

    @property
    def durable_bytes(self) -> int:
        """The size of the durable keys and values that clients can read."""
        orphaned = self._rows.orphaned_bytes
        storage = self._storage
        size = storage.usage.data if storage.count_fault else storage.readable.size
        return max(0, size - orphaned)

    def applied_bytes(self) -> int:
        """Return the size with the writes that are not durable yet."""
        growth = self._replica.antichains.growth_bytes(self._runtime.wall_us())
        return self.durable_bytes + growth

    def excess_bytes(self, limit: int) -> int:
        """
        Return by how many bytes the data exceeds a limit, with uncommitted writes; or
        0.
        """
        stored = self.durable_bytes
        if stored + self._committer.waiting_bytes <= limit:
            return 0
        stored += self._replica.antichains.growth_bytes(self._runtime.wall_us())
        return int(
            max(0, stored - self.count_expired() - limit) if stored > limit else 0
        )

    def count_expired(self) -> float:
        """
        Let the store take the values that have expired out of its count.

        :returns: about how many bytes of such values the store still counts; infinite
            if the last commit could not take them all.
        """
        storage, now = self._storage, Expiry(self._runtime.wall_us(), END)
        if storage.count_fault:
            self.has_uncounted_expiries = False
            return 0
        until = storage.readable.until
        expired = [v for v in storage.by_expiry(until) if v.expires <= now.expires]
        self.has_uncounted_expiries = is_full(expired) or until > now
        # The wall clock may have been set back.
        if (expired or until > now) and not self._committer.is_failing:
            self._replica.count_expired(now.expires)
            self._on_counted()
        is_behind = is_full(expired) and until.dot != END
        return math.inf if is_behind else sum([len(v.key) + v.length for v in expired])

    def hide_expired(self, *, age_us: int) -> None:
        """Move the values that expired this long ago out of the index of listings."""
        self._storage.hide_expired(self._runtime.wall_us(), age_us=age_us)
