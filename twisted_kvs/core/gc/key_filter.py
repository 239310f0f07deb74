"""
A Bloom filter of keys, as bytes.

While a member is away, a cache cannot keep the tombstones of all evictions.  A replica
adds their keys to a filter before it drops them (``AbsenceCompaction``).  When the
member returns, ``OutdatedWrites`` asks the filter which of its old writes may have lost
against such a tombstone.

Rule: R45, eviction.
"""

from __future__ import annotations

import hashlib
import struct

_unpack_hashes = struct.Struct(">4I").unpack


def _bits(key: str, size_bytes: int) -> list[tuple[int, int]]:
    digest = hashlib.blake2b(key.encode(), digest_size=16).digest()
    return [(n // 8 % size_bytes, 1 << n % 8) for n in _unpack_hashes(digest)]


def add_key(keys: bytearray, key: str) -> None:
    """Add a key to a filter."""
    for at, bit in _bits(key, len(keys)):
        keys[at] |= bit


def may_have(keys: bytes, key: str) -> bool:
    """Return whether a key may have been added; without a filter, any key may."""
    return not keys or all(keys[at] & bit for at, bit in _bits(key, len(keys)))
