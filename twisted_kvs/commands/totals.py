"""
Adds the earlier value of a key to what a new machine has counted from zero.

A machine that had counted ``sale:tea`` to 5000 is replaced by an empty one, which runs
``INCR sale:tea``.  Then a copy of the old value arrives.  To write the copy would lose
the new sale, and to skip it would lose 5000.  To add the two is right here, but not on
a machine that was restored with 4000, where that gives 9001.

So only a fresh total is added: an item that consists of nothing but increments, all
made after a ``Beginning`` that the earlier value is known not to reach.  The sum is
written as a plain number, so it is not fresh, and a repeated command adds nothing.

A hash, set or sorted set also gets the items that it lacks, and a HyperLogLog becomes
the union.  Any other value or item stays as it is, and counts as a conflict if it
differs from the earlier one.

``links/ends/totals.py`` sends ``KVS.ADDEARLIER``.  The cases are in
``links/test_choices.py``.
"""

from __future__ import annotations

from typing import NamedTuple

from twisted_kvs.core.crdt.cells import Cell
from twisted_kvs.core.crdt.contents import (
    ONLY,
    Content,
    Items,
    ValueKind,
    plain_of,
)
from twisted_kvs.core.crdt.hyperloglog import is_hyperloglog, join_strings
from twisted_kvs.core.crdt.numbers import parse, plus, spell, spell_score
from twisted_kvs.core.messages.key_events import DERIVED
from twisted_kvs.core.replica.crdt_editor import process_of
from twisted_kvs.core.values import VALUE_BYTES_MAX, from_stored, to_stored

from .args import Args
from .collection_chunks import CollectionChunk
from .keyspace.keyspace import Keyspace
from .list_chunks import chunk_of
from .replies import Reply

ADD, TRY = b"ADD", b"TRY"
"""The last word of the command; ``TRY`` only returns the reply."""


class Beginning(NamedTuple):
    """A write before which this machine had no part in the earlier values."""

    ts: int
    writer: bytes
    """The process of that write.  Its increments since its start are fresh, too."""

    def is_fresh(self, cell: Cell, kind: ValueKind) -> bool:
        """Whether an item has only been counted from 0, and only since then."""
        return (
            bool(cell.shares)
            and not cell.cleared
            and cell.base(kind) == 0
            and all(
                # The share of pruned writers hides when they began.
                writer
                and (
                    share.began >= self.ts
                    or process_of(writer) == process_of(self.writer)
                )
                for writer, share in cell.shares.items()
            )
        )


def add_earlier(keyspace: Keyspace, args: Args) -> Reply:
    """
    KVS.ADDEARLIER key value ts writer ADD|TRY: add an earlier value, or a chunk of it.

    The reply is 1 if the key now has all of that value, and 0 after a conflict.
    """
    key, value = args.key(), args.take()
    beginning, writes = Beginning(args.integer(), args.take()), args.take() == ADD
    chunk, kind = chunk_of(value), keyspace.kind(key)
    keyspace.notify(key, DERIVED)
    if kind and kind.is_string and chunk is None:
        return int(_add_string(keyspace, key, value, beginning, writes=writes))
    if isinstance(chunk, CollectionChunk) and kind is chunk.kind:
        chunk = chunk.unexpired(keyspace.wall_us)
        return int(_add_items(keyspace, key, chunk, beginning, writes=writes))
    return 0


def _sum(own: bytes, earlier: bytes, kind: ValueKind) -> bytes | None:
    one, other = parse(own), parse(earlier)
    if one is None or other is None:
        return None
    total = plus(one, other)
    return spell_score(float(total)) if kind is ValueKind.ZSET else spell(total)


def _add_string(
    keyspace: Keyspace, key: str, value: bytes, beginning: Beginning, *, writes: bool
) -> bool:
    held, earlier = keyspace.get(key), plain_of(value)
    assert held is not None and earlier is not None, "both are strings"
    own, kind = held.value, ValueKind.COUNTER
    if is_hyperloglog(own) and is_hyperloglog(earlier):
        new = Content(ValueKind.STRING, {ONLY: join_strings([own, earlier])})
    elif beginning.is_fresh(keyspace.cells(key, [ONLY])[ONLY], kind) and (
        total := _sum(from_stored(own), from_stored(earlier), kind)
    ):
        new = Content(kind, {ONLY: to_stored(total, VALUE_BYTES_MAX)})
    else:
        return from_stored(own) == from_stored(earlier)
    if writes:
        keyspace.replace(key, new, held.expires)
    return True


def _add_items(
    keyspace: Keyspace,
    key: str,
    earlier: CollectionChunk,
    beginning: Beginning,
    *,
    writes: bool,
) -> bool:
    kind, shown = earlier.kind, keyspace.items(key, earlier.kind)
    own = {n: one for n in earlier.items if (one := shown.get(n)) is not None}
    new: Items = {n: one for n, one in earlier.items.items() if n not in own}
    expiries = {n: at for n, at in earlier.expiries.items() if n in new}
    has_all = True
    for name, cell in keyspace.cells(key, own).items():
        is_fresh = beginning.is_fresh(cell, kind)
        if is_fresh and (total := _sum(own[name], earlier.items[name], kind)):
            new[name] = total
        else:
            has_all &= own[name] == earlier.items[name]
    if writes and new:
        expiries |= keyspace.field_expiries(key, own.keys() & new.keys())
        keyspace.put_items(key, kind, new, VALUE_BYTES_MAX)
        keyspace.expire_fields(key, expiries)
    return has_all
