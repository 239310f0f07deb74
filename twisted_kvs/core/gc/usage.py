"""How many bytes stored versions count against the cap on a node's data (R45)."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from twisted_kvs.core.values import EMPTIED
from twisted_kvs.core.versions import Version

TOMBSTONE_BYTES = 100
"""Estimated bytes that a tombstone takes on disk in addition to its key."""


class Usage(Struct, frozen=True, array_like=True, gc=False):
    """The bytes that stored versions take, with data and tombstones counted apart."""

    data: int = 0
    """The bytes of keys and values that count against a node's data size limit,
    including those of losing siblings and of expired values."""
    tombstones: int = 0
    """The bytes of tombstones and emptied CRDTs, which only compaction can remove."""

    def __add__(self, other: Usage) -> Usage:
        return Usage(self.data + other.data, self.tombstones + other.tombstones)

    def __neg__(self) -> Usage:
        return Usage(-self.data, -self.tombstones)


NO_USAGE = Usage()


def measure(versions: Iterable[tuple[str, int, int]]) -> Usage:
    """
    Return the bytes of data and of tombstones in stored versions, each given as key,
    length of value, and expiry.
    """
    data = tombstones = 0
    for key, length, expires in versions:
        if length and expires != EMPTIED:
            data += len(key.encode()) + length
        else:
            tombstones += len(key.encode()) + length + TOMBSTONE_BYTES
    return Usage(data, tombstones)


def data_bytes(versions: Iterable[Version]) -> int:
    """
    Return the bytes of the keys and values of versions, without tombstones and emptied
    CRDTs; faster than ``usage_of(versions).data``.
    """
    return sum(
        [
            len(v.key.encode()) + len(v.value)
            for v in versions
            if v.value and v.expires != EMPTIED
        ]
    )


def usage_of(versions: Iterable[Version]) -> Usage:
    """
    Return the bytes of data and of tombstones that ``versions`` take in the store.
    """
    return measure([(v.key, len(v.value or b""), v.expires) for v in versions])
