"""
The stored form of a *freed* value: an expired plain value without its bytes (R46).

It is the value's *fingerprint*, followed by its expiry.  In a join the fingerprint
stands for the bytes, as a text that is no number.

Rule: R46, absent members.
"""

from __future__ import annotations

import zlib

from .crdt.hyperloglog import is_hyperloglog
from .crdt.numbers import TEXT_BYTES_MAX, parse
from .values import DAMAGED, FREED, from_stored, merges

FREED_BYTES_MIN = 256
"""A smaller value is not worth a write: its row takes about as much without it."""
_EXPIRY_BYTES = 8


def may_free(value: bytes) -> bool:
    """Return whether a join only compares a value's bytes, and never computes more."""
    if merges(value) or is_hyperloglog(value) or value == DAMAGED:
        return False
    return len(value) > 2 * TEXT_BYTES_MAX or parse(from_stored(value)) is None


def fingerprint(value: bytes) -> bytes:
    """Return what tells a value from others with the same key and timestamp."""
    return FREED + zlib.crc32(value).to_bytes(4)


def pack_freed(value: bytes, expires: int) -> bytes:
    """Return the freed form of a value."""
    return fingerprint(value) + expires.to_bytes(_EXPIRY_BYTES)


def unpack_freed(freed: bytes) -> tuple[bytes, int]:
    """Return the fingerprint and the expiry of a freed value."""
    return freed[:-_EXPIRY_BYTES], int.from_bytes(freed[-_EXPIRY_BYTES:])
