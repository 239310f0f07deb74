"""
Splits a large value into the parts that a backup has, one on each line.

The parts are read over many turns of the event loop, from a state that does not change.
So a cursor needs to be no more than a position.

Invariant: the memory does not grow with the value.  Each part has a reader of its own,
because readers keep what they have decoded.

Rules: R42, sequences and rows; R47, pages; R50, consumer groups; R63, TTLs of fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import cast

from twisted_kvs.core.crdt.contents import Expiries, Items, ValueKind, is_paged, kind_of
from twisted_kvs.core.crdt.draft import BYTES_MAX, ITEMS_MAX
from twisted_kvs.core.crdt.sequences.consumer_groups import count_groups
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.messages.exports import Part
from twisted_kvs.core.pages.paths import following
from twisted_kvs.core.pages.tree import PageTree
from twisted_kvs.core.versions import Version

from .collection_chunks import CHUNK_BYTES, CHUNK_ITEMS
from .keyspace.keyspace import Keyspace
from .list_chunks import ELEMENTS_MAX, SequenceChunk, is_sequence, read_from
from .node_state.step_context import StepContext
from .replies import Reply, pack_reply
from .sequences.group_chunks import read_group_chunk
from .sequences.stream_ids import ID_BYTES, id_text

LEAVES_MAX = 1000
"""How many pages are read for one part; after many removals most may be empty."""


def has_parts(value: bytes | None) -> bool:
    """Return whether a stored value lacks some of its content, which rows have."""
    if value is None or not is_sequence(value):
        return is_paged(value)
    return bool(count_groups(value) or SequenceChunk.of(value).after)


def parts_of(
    context: StepContext, head: Version, wall_us: int
) -> Iterator[Part | None]:
    """
    Yield the parts of a value that ``has_parts``; no part if it is empty.

    None stands for work that has found nothing, so that the caller can pause.

    :param context: with the time 0, so that the key does not expire between two parts.
    :param wall_us: fields that have expired by then are left out.
    """
    kind = kind_of(head.value or b"")
    if kind.is_sequence:
        return _sequence_parts(context, head, kind)
    return _collection_parts(context, head, wall_us)


def _collection_parts(
    context: StepContext, head: Version, wall_us: int
) -> Iterator[Part | None]:
    state, reader = State.of(head.value or b""), context.state
    path, offset, kind = "", 0, state.kind.value
    while True:
        tree = PageTree(
            head.key, state, reader.values.reading(reader.siblings), reader.rows
        )
        # Try to fit all items into one line, which an import writes atomically.
        is_small = tree.paging.size <= BYTES_MAX or tree.paging.is_rough
        may_be_whole = not path and tree.paging.count <= ITEMS_MAX and is_small
        limits = (
            (ITEMS_MAX + 1, BYTES_MAX + 1)
            if may_be_whole
            else (CHUNK_ITEMS, CHUNK_BYTES)
        )
        items, expiries, path = _scan(tree, path, wall_us, *limits)
        is_whole = may_be_whole and not path and len(items) <= ITEMS_MAX
        names, step = list(items), ITEMS_MAX if is_whole else ELEMENTS_MAX
        for start in range(0, len(names), step):
            some = names[start : start + step]
            times = {n: expiries[n] for n in some if n in expiries} if expiries else {}
            yield Part(kind, offset, some, [*map(items.__getitem__, some)], times)
            offset += len(some)
        if not path:
            return
        if not names:
            yield None


def _scan(
    tree: PageTree, first: str, wall_us: int, count: int, size: int
) -> tuple[Items, Expiries, str]:
    """Return the items of some leaves, their TTLs, and the next path or nothing."""
    items: Items = {}
    expiries: Expiries = {}
    path = ""
    for path, page in islice(tree.leaves(first), LEAVES_MAX):  # noqa: B007  # used below
        times = page.expiries() if tree.head.kind is ValueKind.HASH else {}
        items.update(page.unexpired(wall_us) if times else page.items)
        expiries.update(times)
        size -= page.history.size
        if len(items) >= count or size <= 0:
            break
    return items, expiries, following(path)


def _sequence_parts(
    context: StepContext, head: Version, kind: ValueKind
) -> Iterator[Part]:
    group_count, offset = count_groups(head.value), 0
    position: bytes | None = None
    while True:
        chunk, position = read_from(Keyspace(context, {}, None), head.key, position)
        last_id = b"" if kind is ValueKind.LIST else chunk.last_id.to_bytes(ID_BYTES)
        # Leave the last id to the parts of the consumer groups, if there are any.
        ends = b"" if position or group_count else last_id
        if chunk.contents or ends:
            ids = [one.to_bytes(ID_BYTES) for one in chunk.ids]
            yield Part(kind.value, offset, ids, chunk.contents, last_id=ends)
            offset += len(chunk.contents)
        if position is None:
            break
    cursor = id_text(chunk.last_id) if group_count else b"0"
    while cursor != b"0":
        stream = Keyspace(context, {}, None).sequence(head.key, kind)
        reply = read_group_chunk(stream, cursor)
        cursor, group = cast(tuple[bytes, Reply], reply)
        packed = pack_reply(group) if group else b""
        yield Part(kind.value, offset, last_id=last_id, group=packed)
        offset += 1
