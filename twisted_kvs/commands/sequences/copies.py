"""
Converts lists and streams to self-contained values, and back.

The elements of a long list are in internal keys (rows) that belong to its key.  So
RENAME, COPY, MOVE and imports cannot just store the list's value under another key.
"""

from __future__ import annotations

import msgspec

from twisted_kvs.core.crdt.cells import TAG_BYTES
from twisted_kvs.core.crdt.contents import Content, Items, ValueKind
from twisted_kvs.core.crdt.sequences.positions import INLINE, LAST_ID

from .consumer_group import Consumer, ConsumerGroup, Pending
from .sequence import SequenceDraft, SequenceReader
from .stream_ids import ID_BYTES, id_at

GROUP_COPY = b"G"
"""Begins the name of an item that is a ``FlatGroup``; the consumer group's name
follows."""
PART_MAX = 250
"""Limit for the consumers, and for the pending entries, in one chunk of an export or
import.  Each may need a row, so a chunk is as much work as 1,000 large entries."""
_COPY_US = 1.5


class FlatGroup(msgspec.Struct, array_like=True):
    """A consumer group, or a part of its consumers and pending entries."""

    last: bytes
    """The id after which the group continues to read; ids are given in 16 bytes."""
    read: int | None
    consumers: list[Consumer]
    pending: dict[bytes, Pending]


def copy_out(sequence: SequenceReader) -> Items:
    """Return the items of a value that holds all elements itself."""
    sequence.charge(_COPY_US * len(sequence))
    elements = sequence.collect(sequence.walk())
    items = {INLINE + one.position: one.content for one in elements}
    if LAST_ID in sequence.items:
        items[LAST_ID] = sequence.items[LAST_ID]
    for group in ConsumerGroup.all_of(sequence):
        last = group.resumes_after().to_bytes(ID_BYTES)
        pending = {at.to_bytes(ID_BYTES): one for at, one in group.pending()}
        copy = FlatGroup(last, group.cursor.read, group.consumers(), pending)
        items[GROUP_COPY + group.cursor.name] = msgspec.msgpack.encode(copy)
    return items


def copy_in(sequence: SequenceDraft, content: Content) -> None:
    """Append what ``copy_out`` has returned, or a chunk of an import."""
    items = content.items
    names = sorted([name for name in items if name[:1] == INLINE])
    if content.kind is ValueKind.LIST:
        sequence.push([items[name] for name in names], left=False)
        return
    sequence.draft.put({LAST_ID: items.get(LAST_ID, bytes(ID_BYTES))})
    sequence.extend([(name[1:-TAG_BYTES], items[name]) for name in names])
    for name, copy in copies_in(items):
        _add_group(sequence, name, copy)


def copies_in(items: Items) -> tuple[tuple[bytes, FlatGroup], ...]:
    """Return the names and copies of the consumer groups among some items."""
    return tuple(
        (name[1:], msgspec.msgpack.decode(content, type=FlatGroup))
        for name, content in items.items()
        if name[:1] == GROUP_COPY
    )


def _add_group(stream: SequenceDraft, name: bytes, copy: FlatGroup) -> None:
    group = ConsumerGroup.find(stream, name)
    group = group or ConsumerGroup.create(stream, name, id_at(copy.last), copy.read)
    # Also create each entry's owner, which may be newer than the export's consumers.
    owners = {one.consumer: one.delivered_ms for one in copy.pending.values()}
    for consumer in copy.consumers + [Consumer(n, at, at) for n, at in owners.items()]:
        if group.find_consumer(consumer.name) is None:
            group.put_consumer(msgspec.structs.replace(consumer, in_rows=0))
    for entry_id, pending in copy.pending.items():
        group.put_pending(id_at(entry_id), pending)
