"""
When keys were last read, for eviction of the least recently used (LRU) keys.

The times are hints, and only in memory: a read must not cause a write.  They are kept
by a 32-bit hash of the key, so that long keys cost no more memory and traffic than
short ones.

Rule: R45, eviction.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from zlib import crc32

READS_MAX = 250_000
"""Limit for the keys whose last read a node remembers; they take about 25 MB."""
KEYS_MAX = 20_000
"""Limit for the size of ``RecentReads.keys``."""


class ReadTimes:
    """A bounded map from the hash of a key to its last read, in microseconds."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self.times: dict[int, int] = {}
        """In the order in which the reads became known."""

    def add(self, times: Mapping[int, int]) -> None:
        """Record reads; above the limit, forget the oldest quarter."""
        known = self.times
        for hashed, at_us in times.items():
            if at_us > known.get(hashed, -1):
                known.pop(hashed, None)
                known[hashed] = at_us
        if len(known) > self._size_max:
            self.times = self.latest(self._size_max * 3 // 4)

    def latest(self, count: int) -> dict[int, int]:
        """Return the ``count`` reads that became known last."""
        return dict(islice(self.times.items(), max(len(self.times) - count, 0), None))


class RecentReads:
    """The last reads of keys at all nodes, as far as this node has heard of them."""

    def __init__(self) -> None:
        self.known = ReadTimes(READS_MAX)
        self._local_reads: dict[int, int] = {}
        self.keys: dict[str, None] | None = None
        """Unless None, collects the keys that are read at this node.  While a replica
        is away, ``eviction/renewals.py`` renews them, so that they survive its
        evictions."""

    @property
    def collects(self) -> bool:
        return self.keys is not None

    def record_read(self, key: str, wall_us: int) -> None:
        """Record that a client of this node has read a key."""
        self._local_reads[crc32(key.encode())] = wall_us
        if self.keys is not None and len(self.keys) < KEYS_MAX:
            self.keys[key] = None

    def last_us(self, key: str) -> int:
        """Return the wall-clock time of the last known read of a key; 0 if none."""
        hashed = crc32(key.encode())
        return self._local_reads.get(hashed) or self.known.times.get(hashed, 0)

    def take_own(self) -> dict[int, int]:
        """
        Return the reads at this node since the last call; they pile up until then.
        """
        own, self._local_reads = self._local_reads, {}
        self.known.add(own)
        return own
