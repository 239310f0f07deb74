"""
Lets a consumer group get every entry of a stream, even one that a merge adds late.

Redis remembers the last id that a group has delivered.  That is enough there, because
new entries have greater ids.  Here both sides of a partition add entries, and the heal
sorts them by id.  Take a stream ``s`` that has the entry ``a``::

    west adds w x    its consumer reads a w
    east adds e f    its consumer reads a e
    the heal         a w x e f

If the greater of the two last ids won, that of ``e``, the group would never get ``x``.
If the smaller one won, the group would get ``e`` again.

So a group's cursor has one mark for each writer, its horizon: the first entry of that
writer which the group has not got.  (A long stream has one for each lane, a writer's
log of entries.)  The entries of one writer arrive in order, so a merge can take the
greater horizon for each writer.  The next ``XREADGROUP`` returns ``x f``.

The first pending entries of a stream are items of its head, the value under its key, so
a delivery and its acknowledgement write one key each.  Each further pending entry, and
each consumer, is a row with an internal key of its own.  The store keeps rows in the
order of their keys, so it keeps pending entries in the order of their ids.

``XREADGROUP``, in ``families/consumer_groups.py``, calls ``undelivered``, ``advance``
and ``put_pending``.  ``XACK`` calls ``drop_pending``.

The example is ``test_a_partition`` in ``resp/test_consumer_groups.py``.
All cases: ``docs/internals/protocol/queues.md``.

Rule: R50, consumer groups.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cached_property
from itertools import chain, groupby, islice, takewhile
from operator import attrgetter
from typing import Generic, TypeVar

import msgspec

from twisted_kvs.core.crdt.cells import STAMP_BYTES
from twisted_kvs.core.crdt.sequences.consumer_groups import (
    CREATION_ID_BYTES,
    CURSOR,
    GROUP_ROW,
    HASH_BYTES,
    PENDING,
    RETURNED,
    Cursor,
    cursors_of,
    hash_of,
    pack_cursor,
)
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.keys.rows import rows_of

from .sequence import SequenceDraft, SequenceReader
from .stream_ids import ID_BYTES, ID_MAX, after, between, entries_added, id_at, last_id
from .tracks import Element

GROUPS_MAX, CONSUMERS_MAX, NAME_BYTES_MAX = 1000, 5000, 1024
"""Limits for the consumer groups of a stream, the consumers of a group, and their
names."""
HEAD_ITEMS_MAX, HEAD_BYTES_MAX = 128, 12 * 1024
"""A head of this size takes no more pending entries."""
COUNTED_MAX = 500
"""Up to this many pending entries in rows are counted one by one.  If there are more,
commands use ``Consumer.in_rows``, which a merge can make wrong."""
_RETURNED_MAX = 8000
_Record = TypeVar("_Record")


class Pending(msgspec.Struct, array_like=True, gc=False):
    """An entry that was delivered and not acknowledged."""

    consumer: bytes
    delivered_ms: int
    deliveries: int


class Consumer(msgspec.Struct, array_like=True, gc=False):
    """A consumer, with the times of its last try to read and of its last success."""

    name: bytes
    seen_ms: int
    active_ms: int = -1
    in_rows: int = 0
    """How many of its pending entries are rows."""


class _Rows(Generic[_Record]):
    """One kind of a consumer group's rows, by name; the later write wins."""

    def __init__(
        self, stream: SequenceReader, cursor: Cursor, kind: str, record: type[_Record]
    ) -> None:
        start = rows_of(stream.key) + GROUP_ROW
        self._prefixes = [start + one.hex() + kind for one in cursor.creation_ids]
        self._rows, self._record = stream.rows, record

    def _entries(self, name: bytes) -> dict[str, tuple[bytes, int, bytes]]:
        keys = [prefix + name.hex() for prefix in self._prefixes]
        return {key: row[0] for key in keys if (row := self._rows.read(key))}

    def get(self, name: bytes) -> _Record | None:
        if entries := self._entries(name):
            return msgspec.msgpack.decode(max(entries.values())[2], type=self._record)
        return None

    def put(self, name: bytes, record: _Record) -> None:
        stamps = [stamp + 1 for _, stamp, _ in self._entries(name).values()]
        stamp = max([self._rows.context.wall_us, *stamps])
        entry = b"", stamp, msgspec.msgpack.encode(record)
        self._rows.write_row(self._prefixes[0] + name.hex(), {0: entry})

    def drop(self, name: bytes) -> None:
        for key in self._entries(name):
            self._rows.seal(key)

    def names(self, first: bytes = b"") -> Iterator[bytes]:
        """Yield the names in order from ``first`` on; some may have no record."""
        suffixes = [self._rows.key_suffixes(one, first.hex()) for one in self._prefixes]
        return (bytes.fromhex(name) for name, _ in groupby(heapq.merge(*suffixes)))


class ConsumerGroup:
    """A consumer group; it can be changed only if its stream is a ``SequenceDraft``."""

    def __init__(self, stream: SequenceReader, cursor: Cursor) -> None:
        self.stream, self.cursor, self._hash = stream, cursor, hash_of(cursor.name)
        self._pending = _Rows(stream, cursor, "e", Pending)
        self._consumers = _Rows(stream, cursor, "c", Consumer)

    @classmethod
    def find(cls, stream: SequenceReader, name: bytes) -> ConsumerGroup | None:
        cursors = cursors_of(stream.items, CURSOR + hash_of(name))
        return cls(stream, cursors[0]) if cursors else None

    @classmethod
    def all_of(cls, stream: SequenceReader) -> list[ConsumerGroup]:
        """Return the consumer groups of a stream, sorted by name."""
        return [cls(stream, cursor) for cursor in cursors_of(stream.items)]

    @classmethod
    def create(
        cls, stream: SequenceDraft, name: bytes, last: int, read: int | None
    ) -> ConsumerGroup:
        """Add a consumer group that gets the entries after the id ``last``."""
        _check_name(name)
        hashes = {n[: 1 + HASH_BYTES] for n in stream.items if n[:1] == CURSOR}
        if len(hashes) >= GROUPS_MAX:
            raise TooLarge(
                f"the limit for the consumer groups of a stream is {GROUPS_MAX}"
            )
        incarnation = stream.draft.new_tag()[:CREATION_ID_BYTES]
        group = cls(stream, Cursor(name, [incarnation], 0, {}, b"", b"", None))
        group._set_cursor(last, read)
        return group

    @property
    def _editable(self) -> SequenceDraft:
        assert isinstance(self.stream, SequenceDraft)
        return self.stream

    def _item_names(self, kind: bytes) -> list[bytes]:
        prefix = kind + self._hash
        return [name for name in self.stream.items if name.startswith(prefix)]

    def destroy(self) -> None:
        """Remove the consumer group; ``RowSweeper`` removes its rows later."""
        names = chain(*map(self._item_names, (CURSOR, PENDING, RETURNED)))
        self._editable.draft.remove(list(names))

    # The cursor.

    def move(self, last: int, read: int | None) -> None:
        """Let the group get the entries after an id, whatever it has got so far."""
        stamp = int.from_bytes(self._editable.draft.new_tag()[:STAMP_BYTES])
        self.cursor.epoch = max(stamp, self.cursor.epoch + 1)
        self._set_cursor(last, read)

    def _set_cursor(self, last: int, read: int | None) -> None:
        cursor, stream = self.cursor, self.stream
        cursor.horizons = stream.horizons_at(after(last))
        may_come = stream.lacks_rows and not stream.rows.context.state.has_all()
        if may_come and last < last_id(stream):
            # Keep the cursor before entries whose rows have not arrived: their ids may
            # be greater than ``last``.
            seen = stream.horizons()
            cursor.horizons = {n: min(at, seen[n]) for n, at in cursor.horizons.items()}
        cursor.last, cursor.read = last.to_bytes(ID_BYTES), read
        cursor.future_id = cursor.last if last > last_id(stream) else b""
        self._save()

    def _save(self) -> None:
        draft = self._editable.draft
        own_name = CURSOR + self._hash + draft.writer
        draft.put({own_name: pack_cursor(self.cursor)})
        draft.remove([name for name in self._item_names(CURSOR) if name != own_name])

    def lag(self) -> int:
        """Return how many entries the group has not been given."""
        unread = self.stream.beyond(self.cursor.horizons)
        length, future_id = unread.estimated_length(), self.cursor.future_id
        return length - unread.rank(after(id_at(future_id))) if future_id else length

    def undelivered(self) -> Iterator[Element]:
        """Yield the entries that the group has not been given, by their ids."""
        unread = self.stream.beyond(self.cursor.horizons)
        future_id = self.cursor.future_id
        walked = unread.walk(after(id_at(future_id)) if future_id else None)
        # The cursor must not pass an entry whose row is still on its way.
        has_all = self.stream.rows.context.state.has_all
        return takewhile(lambda _: not unread.lacks_rows or has_all(), walked)

    def returned(self) -> Iterator[Element]:
        """
        Yield the pending entries whose delivery was undone, as the reply was lost.
        """
        ids = [id_at(name[-ID_BYTES:]) for name in self._item_names(RETURNED)]
        for entry_id in sorted(ids):
            yield from between(self.stream, entry_id, entry_id)

    def undo_delivery(self, ids: Iterable[int], consumer: bytes) -> int:
        """Mark the entries that are still pending for redelivery; return how many."""
        ids = [i for i in ids if (p := self.find_pending(i)) and p.consumer == consumer]
        # Mark only as many as fit into the head; a claim finds the other entries.
        if ids := ids[: max(_RETURNED_MAX - len(self.stream.items), 0)]:
            names = [RETURNED + self._hash + one.to_bytes(ID_BYTES) for one in ids]
            self._editable.draft.put(dict.fromkeys(names, b""))
        return len(ids)

    def advance(self, entries: list[Element]) -> None:
        """Move the cursor past the first entries that ``undelivered`` has yielded."""
        cursor = self.cursor
        cursor.horizons = self.stream.horizons_after(cursor.horizons, entries)
        cursor.last = max(cursor.last, entries[-1].position[:ID_BYTES])
        cursor.read = entries_added(self.stream) - self.lag()
        self._save()

    def resumes_after(self) -> int:
        """
        Return the id after which a copy of the group must read, to skip no entry.

        A copy has only this id, and no horizons.  In the module's example it lies just
        before ``x``, so the copy delivers ``e`` again.
        """
        first = next(self.undelivered(), None)
        before = ID_MAX if first is None else id_at(first.position) - 1
        return min(id_at(self.cursor.last), before)

    # Pending entries.

    def find_pending(self, entry_id: int) -> Pending | None:
        name = entry_id.to_bytes(ID_BYTES)
        if packed := self.stream.items.get(PENDING + self._hash + name):
            return msgspec.msgpack.decode(packed, type=Pending)
        return self._pending.get(name)

    def is_in_row(self, entry_id: int) -> bool:
        return self._pending.get(entry_id.to_bytes(ID_BYTES)) is not None

    def may_come(self, entry_id: int) -> bool:
        """Whether a pending entry that the stream lacks may still be on its way."""
        context = self.stream.rows.context
        # If the pending entry is a row, the entry may come, too: the row that a claim
        # has written can arrive before the stream's head.
        has_all = context.state.has_all()
        return not has_all and (context.lacks_rows or self.is_in_row(entry_id))

    def pending(
        self, first: int = 0, consumer: bytes | None = None
    ) -> Iterator[tuple[int, Pending]]:
        """Yield the pending entries from an id on, of one consumer or of all."""
        start = first.to_bytes(ID_BYTES)
        in_head = sorted([name[-ID_BYTES:] for name in self._item_names(PENDING)])
        in_rows: Iterable[bytes] = self._pending.names(start)
        if consumer is not None and not self._has_few_rows:
            owner = self.find_consumer(consumer)
            in_rows = self._rows_of(owner, in_rows) if owner else ()
        in_head = [name for name in in_head if name >= start]
        for name, _ in groupby(heapq.merge(in_head, in_rows)):
            pending = self.find_pending(id_at(name))
            if pending is not None and consumer in (None, pending.consumer):
                yield id_at(name), pending

    def _rows_of(self, consumer: Consumer, names: Iterable[bytes]) -> Iterator[bytes]:
        matching = (
            name
            for name in names
            if (one := self._pending.get(name)) and one.consumer == consumer.name
        )
        return islice(matching, max(consumer.in_rows, 0))

    @cached_property
    def _has_few_rows(self) -> bool:
        return next(islice(self._pending.names(), COUNTED_MAX, None), None) is None

    def count_pending(self) -> Counter[bytes]:
        """Return the number of pending entries of each consumer that has any."""
        if self._has_few_rows:
            return Counter([one.consumer for _, one in self.pending()])
        ids = [id_at(name[-ID_BYTES:]) for name in self._item_names(PENDING)]
        in_head = list(map(self.find_pending, ids))
        in_rows = Counter({one.name: one.in_rows for one in self.consumers()})
        return in_rows + Counter([one.consumer for one in in_head if one])

    def last_pending(self) -> int:
        """Return the greatest id of a pending entry; there must be one."""
        in_head = [name[-ID_BYTES:] for name in self._item_names(PENDING)]
        low, high = id_at(max(in_head, default=b"")), ID_MAX
        delivered = id_at(self.cursor.last)
        # Bisect, because rows can be listed only in ascending order.  Ids have 128
        # bits, so stop once no row follows, and try the last delivered id first.
        while low < high and (following := self._next_in_rows(low + 1)):
            low = following
            middle = delivered if low < delivered <= high else (low + high + 1) // 2
            found = self._next_in_rows(middle)
            low, high = (found, high) if found else (low, middle - 1)
        return low

    def _next_in_rows(self, first: int) -> int | None:
        """Return the lowest id, from ``first`` on, of a pending entry in a row."""
        names = self._pending.names(first.to_bytes(ID_BYTES))
        return next(map(id_at, filter(self._pending.get, names)), None)

    def put_pending(self, entry_id: int, pending: Pending) -> None:
        """Make an entry pending, or change it; its consumer must exist."""
        name, draft = entry_id.to_bytes(ID_BYTES), self._editable.draft
        item, state = PENDING + self._hash + name, draft.state
        self._drop_row(name)
        # Small pages, as in the simulator, also mean a small head.
        page_size = self.stream.rows.context.node.page_size
        items_max = min(HEAD_ITEMS_MAX, 4 * page_size.items)
        has_room = len(state.items) < items_max and state.history.size < HEAD_BYTES_MAX
        if has_room or item in state.items:
            draft.put({item: msgspec.msgpack.encode(pending)})
        else:
            self._pending.put(name, pending)
            self._count_row(pending.consumer, 1)

    def drop_pending(self, entry_id: int) -> bool:
        """Acknowledge an entry; return whether it was pending."""
        name = entry_id.to_bytes(ID_BYTES)
        if is_in_head := (item := PENDING + self._hash + name) in self.stream.items:
            self._editable.draft.remove([item])
        return self._drop_row(name) or is_in_head

    def _drop_row(self, name: bytes) -> bool:
        """
        Remove the row and the ``RETURNED`` item of a pending entry; return whether it
        had a row.
        """
        if (returned := RETURNED + self._hash + name) in self.stream.items:
            self._editable.draft.remove([returned])
        if (pending := self._pending.get(name)) is not None:
            self._pending.drop(name)
            self._count_row(pending.consumer, -1)
        return pending is not None

    def _count_row(self, name: bytes, change: int) -> None:
        if consumer := self.find_consumer(name):
            consumer.in_rows = max(consumer.in_rows + change, 0)
            self.put_consumer(consumer)

    # Consumers.

    def find_consumer(self, name: bytes) -> Consumer | None:
        return self._consumers.get(hash_of(name))

    def consumers(self) -> list[Consumer]:
        """Return all consumers, sorted by name."""
        return sorted(self.consumers_from(b""), key=attrgetter("name"))

    def consumers_from(self, first: bytes) -> Iterator[Consumer]:
        """Yield the consumers by the hashes of their names, from a hash on."""
        return filter(None, map(self._consumers.get, self._consumers.names(first)))

    def put_consumer(self, consumer: Consumer) -> None:
        """Change a consumer that exists."""
        self._consumers.put(hash_of(consumer.name), consumer)

    def add_consumer(self, consumer: Consumer) -> None:
        """Add a consumer; at the limit, drop idle consumers without pending entries."""
        _check_name(consumer.name)
        if next(islice(self._consumers.names(), CONSUMERS_MAX - 1, None), None):
            counts, known = self.count_pending(), self.consumers()
            idle = [one for one in known if not counts[one.name]]
            if not idle:
                raise TooLarge(
                    f"the limit for a group's consumers with pending entries is "
                    f"{CONSUMERS_MAX}; claim the entries of those that have ended"
                )
            for one in sorted(idle, key=attrgetter("seen_ms"))[: CONSUMERS_MAX // 10]:
                self._consumers.drop(hash_of(one.name))
        self.put_consumer(consumer)

    def drop_consumer(self, name: bytes) -> int:
        """Remove a consumer with its pending entries; return how many it had."""
        pending_ids = [entry_id for entry_id, _ in self.pending(0, name)]
        for entry_id in pending_ids:
            self.drop_pending(entry_id)
        self._consumers.drop(hash_of(name))
        return len(pending_ids)


def _check_name(name: bytes) -> None:
    if len(name) > NAME_BYTES_MAX:
        raise TooLarge(
            f"the name of a group or consumer has {len(name)} bytes; the limit is "
            f"{NAME_BYTES_MAX}"
        )
