"""
Lets compaction remove many deleted or expired keys with one write, not one per key.

Before replicas may forget a deleted key, one of them writes a seal over it: a last
tombstone that wins against no concurrent write (``compaction.py`` says why).  Let
clients delete the 16 keys ``k00`` to ``k15``.  Each replica would store 16 seals, only
to delete them seconds later.  In a cache, where every key expires, that adds a
replicated write to each write of a client.

So the replica writes one version under an internal key, whose value lists the 16 keys.
Each key still has a seal with a dot (a write's id) of its own, which the change feed
reports.  These dots come just before the dot of the bulk version, but no replica stores
the single seals.  It only removes the versions that they replace.  One row is left
instead of 16, and a concurrent write of ``k00`` stays, as beside any seal.

The list of keys is not enough.  After the removal, nothing under ``k00`` shows that the
key was deleted.  A reader's causal payload would not name the delete, and a node that
has missed it would show that reader the old value, not marked stale.  So a replica must
also raise its floor over the removed versions.  The floor is the vector of the history
that it has forgotten, and each read adds it to the payload.  It may cover only writes
that the replica has had.  A ``BulkSeal`` therefore carries the floor of its writer.  A
node that has missed the 16 deletes refuses the push, and catches up by a full join
(``fence.py``).

``Replica.compact`` writes a bulk seal for at least ``BULK_KEYS_MIN`` keys without
siblings.  ``Replica._apply_bulk`` applies it, there and at each receiver.

``BulkSealTests`` in ``core/gc/test_bulk_seals.py`` plays the case.  See
``docs/internals/protocol/compaction.md``.

Rules: R9, delete; R20, retired actors; R29, protocol version.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from twisted_kvs.core.causality import Actor, Dot, VersionVector
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.keys.rows import BULK_SEALS, INTERNAL_VALUE
from twisted_kvs.core.versions import SEAL_TS, Outline, Version, is_intact

BULK_KEYS_MIN = 16
"""Fewer keys get a seal each, since a bulk seal would save little."""
_CRC_BYTES = 4
_decode = msgspec.msgpack.Decoder(tuple[dict[Actor, int], list[str]]).decode


class BulkSeal(NamedTuple):
    """One version that represents the seals of many keys, decoded."""

    version: Version
    floor: VersionVector
    """The writer's floor; may abbreviate retired actors by a marker."""
    keys: list[str]
    """In the order of their dots.  A key that a split has moved to another group is
    replaced by an empty string."""

    @classmethod
    def of(cls, version: Version) -> BulkSeal:
        """:raises ValueDamaged: if the value is not as it was written."""
        return cls(version, *_read(version.value or b""))

    def changes(self) -> list[tuple[Dot, str]]:
        """Return the dot and the key of each seal."""
        actor, first = self.version.actor, self.version.counter - len(self.keys)
        return [((actor, n), key) for n, key in enumerate(self.keys, first) if key]

    def seals(self) -> list[Version]:
        past = self.version.past
        return [Version(*dot, key, None, SEAL_TS, past) for dot, key in self.changes()]


def is_bulk(version: Outline) -> bool:
    """Return whether a version is a bulk seal."""
    return (
        version.ts == SEAL_TS
        and version.value is not None
        and version.key[0] == BULK_SEALS
    )


def first_counter(version: Version) -> int:
    """Return the first counter that a version uses; a bulk seal uses many."""
    seal_count = len(BulkSeal.of(version).keys) if is_bulk(version) else 0
    return version.counter - seal_count


def bulk_key(dot: Dot) -> str:
    """Return the key of the bulk seal with a dot."""
    return f"{BULK_SEALS}{dot[0]}:{dot[1]}"


def bulk_value(floor: VersionVector, keys: list[str]) -> bytes:
    """Encode a bulk seal.  It has a CRC, since the store has no hash of a seal."""
    value = INTERNAL_VALUE + msgspec.msgpack.encode((dict(floor), keys))
    return value + zlib.crc32(value).to_bytes(_CRC_BYTES, "little")


def split_value(value: bytes, part_of: Callable[[str], int], parts: int) -> list[bytes]:
    """Return the value of a bulk seal for each part of a store that is split."""
    floor, keys = _read(value)
    owners = [(key, part_of(key) if key else None) for key in keys]
    return [
        bulk_value(floor, [key if owner == part else "" for key, owner in owners])
        for part in range(parts)
    ]


def _read(value: bytes) -> tuple[VersionVector, list[str]]:
    try:
        return _decode(value[1:-_CRC_BYTES] if is_intact(value) else b"")
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise ValueDamaged("a list of compacted keys is damaged") from None
