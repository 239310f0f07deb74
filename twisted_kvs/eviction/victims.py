"""
Proposes the keys to evict, in the order of the eviction policy.

Redis compares random samples of keys.  Here that would need another index, and would
scatter the deletes over the file.  So each policy uses an order that the store has:

* LRU reads the versions of each actor (a writing process) in the order of their
  writing, and moves a key back if it was read since.
* ``volatile-ttl`` and ``volatile-random`` read the values with a TTL by their expiry.
* ``allkeys-random`` reads all values by key.

No policy evicts internal keys, majority keys or reserved keys.  ``Evictor`` takes
the proposals from ``Victims.order``.

Rules: R45, eviction; R53, majority keys; R63, TTLs of fields.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterator

from attrs import define

from twisted_kvs.core.causality import Actor
from twisted_kvs.core.keys.rows import RECEIPTS, ROWS, head_of, is_internal, outside
from twisted_kvs.core.replica.records.recent_reads import RecentReads
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Outline, visible
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.api import (
    END,
    OUTLINES_MAX,
    Expiry,
    VersionSummary,
    is_full,
    limit_to_one_query,
)
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.writing import ROW_BYTES

POOL_MAX = 20_000
"""Limit for the candidates that LRU keeps in memory."""
RANDOM_DIVISOR = 4
"""A random policy evicts one in this many of the keys that it passes."""
IDLE_SCAN_DIVISOR = 8
"""LRU also scans the store for candidates that its pool has dropped.  While all
candidates fit into the pool, that scan examines one version per this many evictions.
Otherwise it examines one version per eviction."""


@define(eq=False, repr=False, slots=False)
class Victims:
    """Proposes versions to evict; a proposed version may have been replaced since."""

    _runtime: Runtime
    _replica: Replica
    _storage: SqliteStorage

    def __attrs_post_init__(self) -> None:
        self._policy = self._runtime.settings.eviction_policy
        self._is_volatile = self._policy.startswith("volatile")
        self._rules = self._runtime.key_rules
        self.completed_scans = 0
        """How often the scan of all candidates has reached its end."""
        self._restart()

    def _restart(self) -> None:
        self._holds_all, reads = self._replica.holds_all, self._replica.recent_reads
        self._scan = self._scan_forever()
        self._skipped = 0
        """How many more keys the scan by expiry has skipped than proposed."""
        self._pool = pool = _Pool(reads) if reads else None
        self.order = self._in_scan_order() if pool is None else self._in_lru_order(pool)
        """Yields the proposals without end, and None after each query of the store, so
        that the caller can bound its work."""

    def refresh(self) -> None:
        """
        Restart the scan if it may have passed better candidates.  That is so with
        ``volatile-ttl``, and when the node has begun or ceased to hold all keys.
        """
        # Do not restart after many skipped keys: a scan that began anew each time might
        # never get past many majority keys.
        follows_expiry = self._policy == "volatile-ttl" and self._skipped < OUTLINES_MAX
        if follows_expiry or self._holds_all != self._replica.holds_all:
            self._restart()

    def give_back(self, unused: list[VersionSummary]) -> None:
        """Take back proposals that were not evicted, so that they keep their rank."""
        if self._pool is not None:
            self._pool.add(unused)

    def may_take(self, version: Outline) -> bool:
        """Whether the policy may evict a stored value, by the TTL of its key."""
        values = self._replica.antichains.values
        return self.allows(
            version.key, self._is_volatile and values.key_expiry(version)
        )

    def allows(self, key: str, expires: int) -> bool:
        """Whether the policy may evict a key whose value has this expiry."""
        return bool(expires or not self._is_volatile) and self.is_evictable(key)

    def is_evictable(self, key: str) -> bool:
        """Whether an ``allkeys`` policy may evict a key."""
        return not (is_internal(key) or self._rules.is_spared(key))

    def without_spared(self, proposed: list[VersionSummary]) -> list[VersionSummary]:
        """Skip the hashes that were proposed only because their fields expire."""
        if not self._is_volatile:
            return proposed
        applied, values = (
            self._replica.antichains.applied,
            self._replica.antichains.values,
        )
        kept = [
            version
            for version in proposed
            if not (shown := visible(applied(version.key), load=values.load))
            or values.key_expiry(shown)
        ]
        # The scan has subtracted one from ``_skipped`` for each of these hashes.  Count
        # them as skipped instead.
        self._skipped += 3 * (len(proposed) - len(kept))
        return kept

    def disk_bytes(self) -> Iterator[int]:
        """Yield about how much disk all candidates take, a query at a time."""
        yield from map(_disk_bytes, self._scan_once())
        first, applied = ROWS, self._replica.antichains.applied
        load = self._replica.antichains.values.load
        while first < RECEIPTS and (
            found := limit_to_one_query(self._storage.by_key(first))
        ):
            rows = [one for one in found if one.key < RECEIPTS]
            first = found[-1].key + "\0"
            heads = {head_of(one.key) for one in rows}
            shown = filter(
                None, (visible(applied(key), load=load) for key in sorted(heads))
            )
            evictable = {v.key for v in shown if self.may_take(v)}
            yield _disk_bytes([one for one in rows if head_of(one.key) in evictable])

    def _scan_once(self) -> Iterator[list[VersionSummary]]:
        return self._expiring() if self._is_volatile else self._all_keys()

    def _candidates(self, found: list[VersionSummary]) -> list[VersionSummary]:
        wall_us = self._runtime.wall_us()
        return [
            version
            for version in found
            if version.length and not 0 < version.expires <= wall_us
            if self.allows(version.key, version.expires)
        ]

    def _all_keys(self) -> Iterator[list[VersionSummary]]:
        # Limit the scan to the present count, or ascending new keys could keep it from
        # ending.
        first, left = "", self._storage.count()
        while left > 0:
            yield self._candidates(
                found := limit_to_one_query(self._storage.by_key(first))
            )
            if not is_full(found):
                return
            first, left = outside(found[-1].key + "\0"), left - len(found)

    def _expiring(self) -> Iterator[list[VersionSummary]]:
        after, self._skipped = Expiry(self._runtime.wall_us(), END), 0
        while found := self._storage.by_expiry(after):
            after = Expiry(found[-1].expires, found[-1].cursor)
            candidates = self._candidates(found)
            self._skipped += len(found) - 2 * len(candidates)
            yield candidates

    def _scan_forever(self) -> Iterator[list[VersionSummary]]:
        """Yield all candidates in the store, in an endless cyclic scan."""
        while True:
            yield from self._scan_once()
            self.completed_scans += 1
            yield []

    def _in_scan_order(self) -> Iterator[VersionSummary | None]:
        for found in self._scan:
            if self._policy.endswith("random"):
                count = math.ceil(len(found) / RANDOM_DIVISOR)
                found = self._runtime.rng.sample(found, count)
            yield from found
            yield None

    def _in_lru_order(self, pool: _Pool) -> Iterator[VersionSummary | None]:
        """
        Yield the least recently used versions first.

        The versions of each actor enter a pool, oldest first, until the remaining ones
        are newer than the best candidate.  This is exact LRU unless the pool overflows.
        """
        cursors: dict[Actor, tuple[int, int]] = {}  # The last timestamp and counter.
        yielded_count = 0
        while True:
            vv = self._replica.durable.vv
            entries = [((*cursors.get(a, (0, 0)), a), n) for a, n in vv.items()]
            oldest = min([at for at, last in entries if at[1] < last], default=None)
            while least_recent := pool.take(oldest[0] if oldest else math.inf):
                used_us, version = least_recent
                yield version
                yielded_count += 1
                divisor = 1 if pool.has_overflowed else IDLE_SCAN_DIVISOR
                if yielded_count % (OUTLINES_MAX * divisor) == 0:
                    pool.add(next(self._scan), until_us=used_us)
                if self._replica.durable.vv is not vv:
                    break
            else:
                if oldest:
                    ts, above, actor = oldest
                    found = self._storage.by_counter(actor, above, vv[actor])
                    pool.add(new := self._candidates(found))
                    above = found[-1].counter if found else vv[actor]
                    cursors[actor] = new[-1].ts if new else ts, above
                if not (pool or (oldest and found)):
                    pool.add(next(self._scan))
                yield None


def _disk_bytes(found: list[VersionSummary]) -> int:
    return sum([len(one.key) + one.length + ROW_BYTES for one in found])


class _Pool:
    """A bounded priority queue of versions, by their last write or read."""

    def __init__(self, reads: RecentReads) -> None:
        self._reads = reads
        self._heap: list[tuple[int, int, VersionSummary]] = []
        self.has_overflowed = False

    def __len__(self) -> int:
        return len(self._heap)

    def add(self, found: list[VersionSummary], *, until_us: float = math.inf) -> None:
        """Add those versions that were last used by ``until_us``."""
        for version in found:
            used_us = max(version.ts, self._reads.last_us(version.key))
            if used_us <= until_us:
                heapq.heappush(self._heap, (used_us, version.cursor, version))
        if len(self._heap) > POOL_MAX:
            self._heap, self.has_overflowed = sorted(self._heap)[: POOL_MAX // 2], True

    def take(self, until_us: float) -> tuple[int, VersionSummary] | None:
        """
        Remove the least recently used version, if it was last used by ``until_us``;
        return it with that time.
        """
        while self._heap and self._heap[0][0] <= until_us:
            used_us, _, version = heapq.heappop(self._heap)
            if self._reads.last_us(version.key) <= used_us:
                return used_us, version
            self.add([version])
        return None
