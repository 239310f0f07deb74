"""
Measures the kept data: the keys and values that an eviction policy cannot evict.

A cache is always at its cap, so its size does not say whether it has room for more
reserved keys.  Only the kept data says that.  The store does not count it, because that
would slow down every write.  So a census scans the store, in slices, and only while
``Room`` needs the result.

Rule: R45, eviction.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from attrs import define

from twisted_kvs.core.gc.usage import readable_bytes, value_bytes
from twisted_kvs.core.keys.rows import head_of
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import visible
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.timer import Timer
from twisted_kvs.storage.api import VersionSummary, is_full, limit_to_one_query
from twisted_kvs.storage.sqlite.store import SqliteStorage

from .victims import Victims

SLICE_QUERIES = 8
"""Limit for one slice of the scan, so that it takes only a few milliseconds."""
VALID_MIN_S, VALID_PER_QUERY_S = 1.0, 0.02
"""How long a count is valid: at least, and for each query that it took.  So the scans
take a few percent of the node's time at most."""


@define
class Count:
    """The result of one scan, and what ``Room`` has admitted since it began."""

    spared: int = 0
    """The bytes that no policy evicts."""
    without_ttl: int = 0
    """The other bytes that a volatile policy does not evict."""
    added: int = 0
    """The bytes that ``Room`` has admitted since the scan began."""
    queries: int = 0
    valid_until: float = -math.inf

    def kept_bytes(self, policy: str) -> int:
        """Return the size of the kept data under a policy that evicts."""
        is_volatile = policy.startswith("volatile")
        return self.spared + self.added + self.without_ttl * is_volatile


@define(eq=False, repr=False, slots=False)
class Census:
    """Counts the kept data of one replica."""

    _runtime: Runtime
    _replica: Replica
    _storage: SqliteStorage
    _victims: Victims

    def __attrs_post_init__(self) -> None:
        self.last: Count | None = None
        """The last complete count."""
        self.running: Count | None = None
        """The count that will replace ``last``; None if ``last`` is still valid."""
        self._timer = Timer(self._runtime.clock)

    def refresh(self) -> None:
        """Count again if the last count is too old; a small store is done at once."""
        is_valid = self.last and self._runtime.now() < self.last.valid_until
        if not (is_valid or self.running):
            self.running = count = Count()
            self._count_pending(count)
            self._scan_slice(count, self._scan())

    def note_growth(self, growth: int) -> None:
        """Note that reserved keys have grown; ``growth`` is negative for a delete."""
        if self.last:
            self.last.added += growth
        if self.running:
            # If the scan has not reached a deleted key yet, it will not count it.
            self.running.added += max(growth, 0)

    def stop(self) -> None:
        self._timer.cancel()

    def _count_pending(self, count: Count) -> None:
        """Count the writes that are not durable yet, which the scan may miss."""
        antichains, wall_us = self._replica.antichains, self._runtime.wall_us()
        for key in antichains.pending_keys():
            growth = readable_bytes(antichains.applied(key), wall_us)
            growth -= readable_bytes(antichains.durable(key), wall_us)
            if growth > 0:
                self._add(count, head_of(key), growth)

    def _scan(self) -> Iterator[list[VersionSummary]]:
        # Limit the scan, or ascending new keys could keep it from ending.
        first, left = "", 2 * self._storage.count()
        while left > 0:
            yield (found := limit_to_one_query(self._storage.by_key(first)))
            if not is_full(found):
                return
            first, left = found[-1].key + "\0", left - len(found)

    def _scan_slice(self, count: Count, scan: Iterator[list[VersionSummary]]) -> None:
        # If the store fails, the next ``refresh`` begins anew.
        self.running = None
        for _ in range(SLICE_QUERIES):
            if (found := next(scan, None)) is None:
                valid_s = max(VALID_MIN_S, VALID_PER_QUERY_S * count.queries)
                count.valid_until, self.last = self._runtime.now() + valid_s, count
                return
            count.queries += 1
            self._count_stored(count, found)
        self.running, pause_s = count, self._runtime.settings.compact_pause_s
        self._timer.start(pause_s, self._scan_slice, count, scan)

    def _count_stored(self, count: Count, found: list[VersionSummary]) -> None:
        wall_us, rows = self._runtime.wall_us(), dict[str, int]()
        # Of several siblings, only one counts.
        for key, version in {one.key: one for one in found}.items():
            size = value_bytes(key, version.length)
            if (head := head_of(key)) != key:
                rows[head] = rows.get(head, 0) + size
            elif not self._victims.is_evictable(key):
                count.spared += 0 if 0 < version.expires <= wall_us else size
            elif not version.expires:
                count.without_ttl += size
        for head, size in rows.items():
            self._add(count, head, size)

    def _add(self, count: Count, key: str, size: int) -> None:
        """Count bytes of a key or of its rows, unless the key has no value."""
        siblings = self._replica.antichains.applied(key)
        values, wall_us = self._replica.antichains.values, self._runtime.wall_us()
        if (shown := visible(siblings, wall_us=wall_us, load=values.load)) is None:
            return
        if not self._victims.is_evictable(key):
            count.spared += size
        elif not values.key_expiry(shown):
            count.without_ttl += size
