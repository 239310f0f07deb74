"""
The stored form of an expired plain value whose bytes were freed.

The form is a checksum of the bytes, followed by the expiry.  When siblings are joined,
the checksum replaces the bytes, and counts as a text that is not a number.

Rule: R46, absent members.
"""

from __future__ import annotations

import zlib

from .crdt.hyperloglog import is_hyperloglog
from .crdt.numbers import TEXT_BYTES_MAX, parse
from .values import DAMAGED, FREED, from_stored, merges

FREED_BYTES_MIN = 256
"""Smaller values are not freed: their SQL row would hardly shrink."""
_EXPIRY_BYTES = 8


def may_free(value: bytes) -> bool:
    """Return whether a checksum can replace a value: joins only compare its bytes."""
    if merges(value) or is_hyperloglog(value) or value == DAMAGED:
        return False
    return len(value) > 2 * TEXT_BYTES_MAX or parse(from_stored(value)) is None


def fingerprint(value: bytes) -> bytes:
    """Return a checksum that distinguishes values with the same key and timestamp."""
    return FREED + zlib.crc32(value).to_bytes(4)


def pack_freed(value: bytes, expires: int) -> bytes:
    """Return what is stored in place of a value whose bytes are freed."""
    return fingerprint(value) + expires.to_bytes(_EXPIRY_BYTES)


def unpack_freed(freed: bytes) -> tuple[bytes, int]:
    """Return the checksum and the expiry that ``pack_freed`` has stored."""
    return freed[:-_EXPIRY_BYTES], int.from_bytes(freed[-_EXPIRY_BYTES:])
