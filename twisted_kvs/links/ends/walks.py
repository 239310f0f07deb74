"""
Walks the keys of a mirror, or the items of a large value, with a digest of each.

``digests.py`` uses a walk to compare the two ends of a mirror.  The digests depend only
on what clients can read, since two clusters store the same value in different ways, and
with different ETags.

A place is a cursor that means the same at both ends, such as a key's name without its
prefix.  An order is the text by which one end sorts that place.
"""

from __future__ import annotations

import hashlib
import sys
from bisect import bisect
from collections.abc import AsyncGenerator, AsyncIterator
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from msgspec.msgpack import encode

from twisted_kvs.commands.collection_chunks import CollectionChunk
from twisted_kvs.commands.list_chunks import SequenceChunk, chunk_of
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.gc.usage import value_bytes
from twisted_kvs.core.keys.databases import (
    STORED_KEY_MAX,
    database_and_name,
    encoded_key,
    is_encoded,
    ranges_of,
)
from twisted_kvs.core.messages.results import Entry
from twisted_kvs.core.pages.paths import POSITIONS, position_of
from twisted_kvs.core.payload import Payload
from twisted_kvs.links.calls.mirrors import Change
from twisted_kvs.web.messages.kinds import show

from .mirrors import MirrorEnd, kind_of_large, pack_elements

LARGE_ITEMS, LARGE_BYTES = 1000, 256 * 1024
"""The digest of a key leaves out the items if they are more, or longer."""
_ALIGNMENT = 4**8
"""A read begins at a multiple of this position.  Any other would split its first page
many times."""
_NAME = ":"
"""
The place of a key begins with this: a name may be empty, but the empty place means the
start or the end of a walk.
"""
_LAST_CHARACTER = chr(sys.maxunicode)


class Visit(NamedTuple):
    """One key or item of a walk."""

    order: str
    """A text that ascends in the order of the walk."""
    digest: bytes
    size: int
    expires: int = 0
    is_large: bool = False
    """Whether this is a key whose digest leaves out the items."""


class Item(NamedTuple):
    """A field or member of a collection."""

    position: int
    name: bytes
    content: bytes
    expires: int


def _digest(*parts: object) -> bytes:
    return hashlib.blake2b(encode(parts), digest_size=8).digest()


class KeyWalk:
    """
    Walks the keys of a mirror.  The place of a key is its name.

    Database 0 stores long and binary names encoded, in a range of their own.  A name
    may be that long only at head office, which adds the shop's name.  So the walk
    merges both ranges, and orders all keys as if they were encoded.
    """

    def __init__(self, end: MirrorEnd) -> None:
        self._end = end

    def place(self, order: str) -> str:
        return _NAME + self._end.name(order)

    def order(self, place: str) -> str:
        name = self._end.prefix + unquote_to_bytes(place.removeprefix(_NAME))
        return encoded_key(self._end.rule.db, name)

    async def after(self, place: str) -> AsyncGenerator[Visit]:
        after = self.order(place) if place else ""
        ranges = [self._entries(one, after) for one in ranges_of(self.order(""))]
        heads = {one: head for one in ranges if (head := await anext(one, None))}
        while heads:
            first = min(heads, key=lambda one: heads[one][0])
            yield await self._visit(*heads.pop(first))
            if head := await anext(first, None):
                heads[first] = head

    async def _entries(
        self, prefix: str, after: str
    ) -> AsyncIterator[tuple[str, Entry]]:
        """Yield the keys of one range that follow ``after``, each with its order."""
        store = self._end.store
        cursor: str | None = after if is_encoded(prefix) else _as_plain(after)
        while cursor is not None:
            await store.node.runtime.turn.wait_for_time()
            # A name that was too long to arrive may still end a range.
            listing = await store.list_range(prefix, cursor[:STORED_KEY_MAX])
            for entry in listing.entries:
                if (order := encoded_key(*database_and_name(entry.key))) > after:
                    yield order, entry
            cursor = listing.next

    async def _visit(self, order: str, entry: Entry) -> Visit:
        value = entry.value or b""
        name, size = self._end.name(entry.key), value_bytes(entry.key, len(value))
        expires = self._end.office_time(entry.expires)
        content: object
        if (chunk := chunk_of(value)) is None:
            content = show(value)[:2]
            return Visit(order, _digest(name, expires, content), size, expires)
        await self._end.store.node.runtime.turn.wait_for_time()
        if isinstance(chunk, SequenceChunk):
            last_id = chunk.last_id
            content = await self._elements(name, chunk)
        else:
            last_id, content = 0, _items(self._end, chunk)
        digest = _digest(name, expires, chunk.kind, str(last_id), content)
        return Visit(order, digest, size, expires, is_large=content is None)

    async def _elements(self, name: str, chunk: SequenceChunk) -> object | None:
        """Return the content of a list or stream; None if it is large."""
        if chunk.end + chunk.after > LARGE_ITEMS:
            return None
        contents, ids = [*chunk.contents], [*chunk.ids]
        if chunk.after:  # The elements are in rows.
            contents, ids, cursor = [], [], b"0"
            while (
                sum(map(len, contents)) <= LARGE_BYTES and len(contents) <= LARGE_ITEMS
            ):
                words = chunk.kind.type.encode(), cursor
                command = self._end.on_key(b"KVS.ELEMENTS", name, *words)
                [(cursor, elements)] = await self._end.store.run(command)
                part = SequenceChunk.of(pack_elements(chunk.kind, elements))
                contents, ids = contents + part.contents, ids + part.ids
                if cursor == b"0":
                    break
        is_large = sum(map(len, contents)) > LARGE_BYTES
        return None if is_large else (contents, [*map(str, ids)])


def _as_plain(order: str) -> str:
    """Return a text that sorts among the plain keys as an encoded key would."""
    # An encoded 0 sorts after all other bytes.
    name = database_and_name(order)[1].replace(b"\0", b"\xff")
    try:
        return name.decode()
    except UnicodeDecodeError as error:
        valid, rest = name[: error.start].decode(), name[error.start :]
    below = bisect(
        range(sys.maxunicode + 1),
        rest,
        key=lambda n: chr(n).encode(errors="surrogatepass"),
    )
    last = chr(below - 1)
    return (
        valid + ("\ud7ff" if "\ud800" <= last <= "\udfff" else last) + _LAST_CHARACTER
    )


def _items(end: MirrorEnd, chunk: CollectionChunk) -> object | None:
    """Return the content of a collection; None if it is large."""
    items = chunk.items
    if chunk.after or len(items) > LARGE_ITEMS:
        return None
    if sum(map(len, items)) + sum(map(len, items.values())) > LARGE_BYTES:
        return None
    expiries = [(name, end.office_time(at)) for name, at in chunk.expiries.items()]
    return sorted(items.items()), sorted(expiries)


class ItemWalk:
    """
    Walks a large value.  The place of an item is its position, and that of an element
    its index, as a number.
    """

    def __init__(self, end: MirrorEnd, value: Change, past: Payload) -> None:
        """:param past: the causal payload whose writes the walk must see."""
        self._end, self._value, self._kind = end, value, kind_of_large(value)
        self._past = past

    def place(self, order: str) -> str:
        return str(int(order))

    def order(self, place: str) -> str:
        if not (place.isascii() and place.isdigit() and len(place) < 16):
            raise BadRequest("a place in a value must be a number")
        return place.zfill(16)

    async def after(self, place: str) -> AsyncGenerator[Visit]:
        first = int(self.order(place)) + 1 if place else 0
        if self._kind.is_collection:
            while first < POSITIONS:
                items, first = await read_items_from(
                    self._end, self._value, first, self._past
                )
                for item in items:
                    size = len(item.name) + len(item.content)
                    digest = _digest(*item[:-1], self._end.office_time(item.expires))
                    yield Visit(f"{item.position:016}", digest, size)
            return
        end, cursor = self._end, b"%d:-1" % first
        while cursor != b"0":
            await end.store.node.runtime.turn.wait_for_time()
            words = self._kind.type.encode(), cursor
            command = end.on_key(b"KVS.ELEMENTS", self._value.name, *words)
            [(cursor, elements)] = await end.store.run(command, past=self._past)
            for element in map(encode, elements):
                yield Visit(f"{first:016}", _digest(first, element), len(element))
                first += 1


async def read_items_from(
    end: MirrorEnd, value: Change, first: int, past: Payload
) -> tuple[list[Item], int]:
    """Return some items of a collection from a position on, and where they end."""
    kind, cursor = kind_of_large(value).type.encode(), first - first % _ALIGNMENT
    while True:
        await end.store.node.runtime.turn.wait_for_time()
        command = end.on_key(b"KVS.ELEMENTS", value.name, kind, b"%d" % cursor)
        [(next_cursor, found)] = await end.store.run(command, past=past)
        if (cursor := int(next_cursor) or POSITIONS) > first:
            break
    items = []
    for one in found:
        name, content, *expires = (one, b"") if isinstance(one, bytes) else one
        if (position := position_of(name)) >= first:
            items.append(Item(position, name, content, sum(expires)))
    return sorted(items), cursor
