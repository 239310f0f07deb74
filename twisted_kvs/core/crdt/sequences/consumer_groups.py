"""
How a stream stores its consumer groups in its head, the record under its key, and how
they merge.

A consumer group has a ``Cursor``, which says which entries it has been given.  In Redis
one id is enough for that.  Here a merge adds the entries of the other side of a
partition below that id, and the group would skip them.  So the cursor has a position
for each process that adds entries (a writer): ``Cursor.horizons``.

Each writer keeps its copy of the cursor as an item of its own.  So a merge keeps all
copies, and readers join them: an entry that either side has delivered counts as
delivered.  ``test_a_partition`` in ``resp/test_consumer_groups.py`` plays that.

Each ``XGROUP CREATE`` makes a new creation id, which is part of the keys of the
consumer group's rows, the internal records outside the head.

Rule: R50, consumer groups.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

import msgspec

from twisted_kvs.core.crdt.cells import STAMP_BYTES, TAG_BYTES
from twisted_kvs.core.crdt.contents import Items, ValueKind, content_of
from twisted_kvs.core.errors import ValueDamaged

CURSOR, PENDING, RETURNED = b"g", b"p", b"r"
"""The first bytes of the names of a consumer group's items.  The hash of the group's
name follows, and then a writer or the id of a pending entry.  ``RETURNED`` marks a
pending entry that has not reached its consumer, and must be delivered again."""
GROUP_ROW = "q"
"""Begins the name of a consumer group's row; the creation id follows."""
HASH_BYTES, CREATION_ID_BYTES = 12, STAMP_BYTES + 3
_STREAM = ValueKind.STREAM.stored_prefix
_CURSOR_MARK = bytes([0xC4, 1 + HASH_BYTES + TAG_BYTES - STAMP_BYTES]) + CURSOR
"""How the name of a cursor's item begins in MessagePack."""


class Cursor(msgspec.Struct, array_like=True, gc=False):
    """How far a consumer group has read; ids are given in 16 bytes."""

    name: bytes
    creation_ids: list[bytes]
    """The creation ids; several if both sides of a partition have created the group."""
    epoch: int
    """The timestamp of the last ``XGROUP SETID``; only copies with the latest epoch
    count."""
    horizons: dict[bytes, int]
    """
    Where the undelivered entries begin: a number for each lane (``lanes.py``), and a
    timestamp for each writer of entries that are stored in the head.
    """
    future_id: bytes
    """The id after which to read, if the stream had not reached that id when it was
    set; otherwise empty."""
    last: bytes
    """The greatest id that was delivered or set."""
    read: int | None
    """What ``XINFO`` shows as ``entries-read``."""


pack_cursor = msgspec.msgpack.Encoder().encode
_unpack_cursor = msgspec.msgpack.Decoder(Cursor).decode


def hash_of(name: bytes) -> bytes:
    """
    Return what stands for the name of a consumer group or consumer in items and rows.
    """
    return hashlib.blake2b(name, digest_size=HASH_BYTES).digest()


def cursors_of(items: Items, prefix: bytes = CURSOR) -> list[Cursor]:
    """Return the cursors of a stream's consumer groups, sorted by name."""
    copies: dict[bytes, list[Cursor]] = {}
    for name in [name for name in items if name.startswith(prefix)]:
        cursor = _unpack_cursor(items[name])
        copies.setdefault(cursor.name, []).append(cursor)
    return [_join(copies[name]) for name in sorted(copies)]


def count_groups(value: bytes | None) -> int:
    """
    Count the consumer groups of a stored value.  A search in its bytes usually avoids
    decoding a value that has none.
    """
    if not (value and value.startswith(_STREAM) and _CURSOR_MARK in value):
        return 0
    try:
        items = content_of(value).items
    except ValueDamaged:
        return 0
    return len({name[: 1 + HASH_BYTES] for name in items if name[:1] == CURSOR})


def _join(copies: Sequence[Cursor]) -> Cursor:
    if len(copies) == 1:
        return copies[0]
    epoch = max([one.epoch for one in copies])
    latest = [one for one in copies if one.epoch == epoch]
    # The pairs are sorted, so the greatest number of each name stays.
    horizons = dict(sorted([pair for one in latest for pair in one.horizons.items()]))
    return Cursor(
        copies[0].name,
        sorted({creation_id for one in copies for creation_id in one.creation_ids}),
        epoch,
        horizons,
        max([one.future_id for one in latest]),
        max([one.last for one in latest]),
        max([one.read for one in latest if one.read is not None], default=None),
    )


def creation_ids_of(items: Items) -> set[bytes]:
    """Return the creation ids of a stream's consumer groups."""
    return {one for cursor in cursors_of(items) for one in cursor.creation_ids}


def parse_group_row(text: str) -> bytes:
    """Return the creation id of a consumer group's row, given the end of its key."""
    return bytes.fromhex(text[1 : 1 + 2 * CREATION_ID_BYTES])
