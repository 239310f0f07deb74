"""
Reads keys, or parts of a large collection, at a mirror's source, to copy them again.
"""

from __future__ import annotations

from contextlib import closing

from msgspec.structs import replace

from twisted_kvs.commands.collection_chunks import (
    CHUNK_BYTES,
    CHUNK_ITEMS,
    CollectionChunk,
)
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.pages.paths import POSITIONS, Span, spans_from
from twisted_kvs.core.payload import Payload
from twisted_kvs.links.calls.checks import ListRanges
from twisted_kvs.links.calls.mirrors import (
    Change,
    Items,
    Reading,
    ReadItems,
    ReadKeys,
    ReadPart,
    States,
)

from .mirrors import MirrorEnd, items_field, kind_of_large, spans_of
from .walks import Item, read_items_from

FEED_PAGES_MAX, CHUNKS_MAX = 8, 16
"""One call reads at most so many pages of the feed, or chunks of a collection."""


async def read_keys(end: MirrorEnd, call: ReadKeys) -> States:
    """Return the state of the first of some keys, as many as fit into one answer."""
    past, changes = await end.payload(call.since), list[Change]()
    keys = {name: end.key(name) for name in call.names if end.name_fits(name)}
    entries = await end.store.first_entries([*keys.values()], past)
    for name in call.names:
        if name in keys and keys[name] not in entries:
            break
        change = end.change_of(entries[keys[name]]) if name in keys else Change(name)
        shape = await end.shape(name, past) if change.is_large else ""
        changes.append(replace(change, name=name, shape=shape))
    changing, _ = await _changing(end, call.since, call.names, past)
    return States(changes, changing)


async def _changing(
    end: MirrorEnd, since: str, names: list[str], past: Payload
) -> tuple[list[str], str]:
    """Return the names that may have changed, and a checkpoint of this moment."""
    changed, checkpoint = set[str](), since
    with closing(await end.watch(since, values=False, past=past)) as watch:
        for _ in range(FEED_PAGES_MAX):
            if (page := await watch.next()) is None:
                break
            changed.update(end.name(entry.key) for entry in page.entries)
            checkpoint = page.checkpoint
            if page.reset or changed.issuperset(names):
                break
            if page.live:
                return [name for name in names if name in changed], checkpoint
    return names, checkpoint


async def reading_of(
    end: MirrorEnd, call: ReadPart | ReadItems | ListRanges, name: str, past: Payload
) -> Reading | None:
    """Return the ``Reading`` for a read that has just ended, if its call asks."""
    if not call.past:
        return None
    changing, checkpoint = await _changing(end, call.since, [name], past)
    return Reading(not changing, checkpoint)


async def read_items(end: MirrorEnd, call: ReadItems) -> Items | None:
    """Return a patch for the first spans; None if the collection has been replaced."""
    change, past = call.change, await end.payload(call.since, call.past)
    if not (kind := kind_of_large(change)).is_collection:
        raise BadRequest("only a hash, set or zset has spans")
    spans, bytes_max = spans_of(change), min(call.bytes_max, CHUNK_BYTES)
    items, reached = await _items_in(end, change, spans, bytes_max, past)
    if await end.shape(change.name, past) != change.shape:
        return None
    contents = {item.name: item.content for item in items}
    expiries = {item.name: item.expires for item in items if item.expires}
    return Items(
        change.name,
        change.write,
        change.is_large,
        change.shape,
        [(first, min(last, reached)) for first, last in spans if first < reached],
        items_field(CollectionChunk(kind, contents, 1, 0, expiries).pack()),
        await reading_of(end, call, change.name, past),
    )


async def _items_in(
    end: MirrorEnd, change: Change, spans: list[Span], bytes_max: int, past: Payload
) -> tuple[list[Item], int]:
    """Return the first items in some spans, and the position where they end."""
    items, size = list[Item](), 0
    for _ in range(CHUNKS_MAX):
        if not spans:
            break
        chunk, chunk_end = await read_items_from(end, change, spans[0][0], past)
        for item in chunk:
            while spans and spans[0][1] <= item.position:
                spans = spans[1:]
            if not spans or item.position < spans[0][0]:
                continue
            size += len(item.name) + len(item.content)
            is_full = size > bytes_max or len(items) >= CHUNK_ITEMS
            if is_full and items and items[-1].position < item.position:
                return items, item.position
            items.append(item)
        spans = spans_from(spans, chunk_end)
    return items, spans[0][0] if spans else POSITIONS
