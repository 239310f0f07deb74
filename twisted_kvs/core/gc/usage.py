"""
Measures versions: how many bytes they take in a store, and how many of these count for
the cap, the limit on the size of the data.

Rules: R45, eviction; R46, absent members.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TypeAlias

from msgspec import Struct

from twisted_kvs.core.keys.rows import RECEIPTS
from twisted_kvs.core.values import EMPTIED, merges
from twisted_kvs.core.versions import Outline

TOMBSTONE_BYTES = 100
"""About what a tombstone takes on disk beside its key."""
Sized: TypeAlias = tuple[int, int, bool]
"""A sibling's timestamp; its bytes, 0 if it has expired; and whether it is a CRDT or a
value whose bytes were freed."""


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


def value_bytes(key: str, length: int) -> int:
    """
    Return the bytes that a shown value counts for the cap.  A receipt, the internal
    record of a pop, counts 0.
    """
    return len(key.encode()) + length if length and key[0] != RECEIPTS else 0


def counted_bytes(siblings: Sequence[Sized]) -> int:
    """
    Return the bytes that a key counts for the cap: the size of its latest sibling.

    For a CRDT, the largest sibling counts, as an estimate of the join.  The largest
    also counts if a sibling's bytes were freed, because a write with an earlier
    timestamp may have replaced that value.
    """
    if any(takes_largest for _, _, takes_largest in siblings):
        return max([size for _, size, _ in siblings])
    return max(siblings)[1] if siblings else 0


def readable_bytes(siblings: Sequence[Outline], wall_us: int) -> int:
    """
    Return the bytes that the siblings of one key count for the cap at ``wall_us``.
    """
    sizes = [
        0 if v.is_over(wall_us) else value_bytes(v.key, len(v.value or b""))
        for v in siblings
    ]
    if len(sizes) < 2:
        return sum(sizes)
    pairs = zip(siblings, sizes, strict=True)
    return counted_bytes(
        [(v.ts, size, merges(v.value) or v.is_freed) for v, size in pairs]
    )


def usage_of(versions: Iterable[Outline]) -> Usage:
    """Return the size of versions."""
    return measure([(v.key, len(v.value or b""), v.expires) for v in versions])
