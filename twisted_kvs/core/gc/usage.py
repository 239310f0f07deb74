"""How many bytes stored versions count against the cap on a node's data (R45)."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from twisted_kvs.core.values import EMPTIED
from twisted_kvs.core.versions import Version

TOMBSTONE_BYTES = 100
"""About what a tombstone takes on disk beside its key."""


class Usage(Struct, frozen=True, array_like=True, gc=False):
    """The size of some versions, in bytes."""

    data: int = 0
    """The keys and values, also of losing siblings and of expired values."""
    tombstones: int = 0
    """The tombstones and emptied CRDTs, which only compaction can remove."""

    def __add__(self, other: Usage) -> Usage:
        return Usage(self.data + other.data, self.tombstones + other.tombstones)

    def __neg__(self) -> Usage:
        return Usage(-self.data, -self.tombstones)


NO_USAGE = Usage()


def measure(versions: Iterable[tuple[str, int, int]]) -> Usage:
    """Return the size of versions, each given as key, length of value, and expiry."""
    data = tombstones = 0
    for key, length, expires in versions:
        if length and expires != EMPTIED:
            data += len(key.encode()) + length
        else:
            tombstones += len(key.encode()) + length + TOMBSTONE_BYTES
    return Usage(data, tombstones)


def data_bytes(versions: Iterable[Version]) -> int:
    """Return ``usage_of(versions).data``, in less time."""
    return sum(
        [
            len(v.key.encode()) + len(v.value)
            for v in versions
            if v.value and v.expires != EMPTIED
        ]
    )


def usage_of(versions: Iterable[Version]) -> Usage:
    """Return the size of versions."""
    return measure([(v.key, len(v.value or b""), v.expires) for v in versions])
