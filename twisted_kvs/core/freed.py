"""
Frees the bytes of an expired value while an absent member blocks compaction.

Compaction removes an expired value only when every member has it.  With one member away
for days, a store of sessions would fill its disk with values that no client can read.
Yet a replica cannot simply drop them::

    node 2, cut off     SADD set a
    the other nodes     SET set <long value> EX 1    later, so it wins; then it expires
    the partition heals

The key must be gone, as after a short partition.  Had the other nodes dropped their
version, the set that it has beaten would be shown.  A tombstone in its place would show
the set, too, because a delete removes no concurrent set.  Also, an absent member may
have got the value and extended its TTL, and that renewal must win.  A renewal is
recognised by its equal timestamp and bytes.

So a replica overwrites the value with 13 bytes: the byte ``FREED``, a CRC-32 of the
value, and its expiry.  The version keeps the timestamp of the original, and names the
original's id.  When siblings are joined, ``versions.py`` puts the original back in its
place.  The checksum then stands for the bytes, and counts as a text that is not a
number.  So ``may_free`` excludes numbers and other values whose content a join needs.

``free_expired`` in ``core/replica/operations/eviction.py`` calls ``may_free`` and
``pack_freed``, when ``AbsenceCompaction`` runs without the absent members.

``test_merges_as_after_a_short_partition`` in ``protocol/test_absent_versions.py``
plays the case, and ``test_concurrent_renewals`` in ``core/test_freed.py`` the
renewal.  See ``docs/internals/protocol/eviction.md``.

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
