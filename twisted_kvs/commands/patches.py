"""
Lets a copy in another cluster get one change of a large collection, and not all of it.

The source has 100,000 prices in one hash, and runs ``HSET prices tea 3``.  The change
feed only names the key, so each copy would get 700 kB for one price.  A large
collection is stored in pages of some dozen items, and a patch has only the page that
holds ``tea``.

The copy cannot just store that page, because two clusters divide the same collection
into different pages.  But the position of an item, a hash of its name, is the same
everywhere, and each page holds one span of positions.  So a patch says: "in these
spans, the collection has exactly these items".  The copy writes the items that differ,
and removes its other items in those spans.

Patches are enough only while the collection keeps its shape, which is the trees of its
pages.  ``DEL``, ``RENAME`` or a merge can drop a whole tree without writing a page.

At the source, ``requests/store_reads/queries.py`` calls ``changed_pages`` for the
change feed.  At the copy, ``links/ends/updates.py`` sends ``KVS.PATCH``, which runs
``patch``.

``test_each_kind_of_change`` in ``links/test_patches.py`` plays such changes on a
hash of 3,000 fields.  The rule for the feed: ``docs/internals/protocol/requests.md``.

Rules: R26, feed; R47, pages; R63, TTLs of fields.
"""

from __future__ import annotations

import hashlib
from bisect import bisect
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple, TypeAlias

from msgspec.msgpack import decode, encode

from twisted_kvs.core.crdt.contents import Expiries, Items, ValueKind
from twisted_kvs.core.keys.rows import rows_of
from twisted_kvs.core.messages.key_events import DERIVED
from twisted_kvs.core.messages.results import ChangedPages
from twisted_kvs.core.pages.paths import (
    POSITIONS,
    Span,
    from_cursor,
    merged_spans,
    parse_page_name,
    position_of,
    span_of,
    to_cursor,
)
from twisted_kvs.core.values import VALUE_BYTES_MAX

from .args import Args
from .collection_chunks import CollectionChunk
from .keyspace.keyspace import Keyspace
from .keyspace.pages import PagedItems
from .replies import RedisError, Reply

EXAMINED_MAX, _LEAF_ITEMS = 2000, 8
"""The feed examines about this many items for a patch, in some milliseconds.  A page
counts as ``_LEAF_ITEMS`` items, even if it is empty."""
ITEMS_MAX = EXAMINED_MAX
"""The limit for the items that a source sends in one patch."""
NO_COLLECTION = -1
"""The reply of ``KVS.PATCH`` if the key has no collection of the patch's kind."""
STRICT = b"STRICT"
_ITEM_US = 3
"""The cost of finding the position of an item."""


class Patch(NamedTuple):
    """All items that a collection has in some spans, and its expiry time."""

    kind: ValueKind
    spans: list[Span]
    """The ranges of positions; they are sorted, and apart from each other."""
    items: Items
    field_expiries: Expiries
    expires: int

    def pack(self) -> bytes:
        # The last field has no meaning, but protocol version 12 requires it.
        return encode((self.kind.value, *self[1:], True))

    @classmethod
    def of(cls, packed: bytes) -> Patch:
        fields = decode(packed, type=_Packed)
        return cls(ValueKind(fields[0]), *fields[1:-1])

    def over(self, earlier: Patch) -> Patch:
        """Return one patch for an earlier one and this; it reuses this one's items."""
        for name, content in earlier.items.items():
            if not _is_inside(position_of(name), self.spans):
                self.items[name] = content
                if name in earlier.field_expiries:
                    self.field_expiries[name] = earlier.field_expiries[name]
        return self._replace(spans=merged_spans([*self.spans, *earlier.spans]))


_Packed: TypeAlias = tuple[bytes, list[Span], Items, Expiries, int, bool]


def _shape_of(pages: PagedItems) -> str:
    text = encode([pages.head.kind, pages.shape])
    return hashlib.blake2b(text, digest_size=8).hexdigest()


def _pages_of(keyspace: Keyspace, key: str) -> PagedItems | None:
    kind = keyspace.kind(key)
    items = keyspace.items(key, kind) if kind and kind.is_collection else None
    return items if isinstance(items, PagedItems) else None


def shape(keyspace: Keyspace, args: Args) -> Reply:
    """KVS.SHAPE: return the shape of a collection; empty unless it is in pages."""
    pages = _pages_of(keyspace, args.key())
    return _shape_of(pages).encode() if pages else b""


def _leaves(
    items: Mapping[bytes, bytes], spans: list[Span]
) -> Iterator[tuple[Items, int]]:
    """Yield the items in some spans page by page, each time with the next position."""
    if not isinstance(items, PagedItems):
        inside = {n: c for n, c in items.items() if _is_inside(position_of(n), spans)}
        yield inside, POSITIONS
        return
    for first, end in spans:
        # Begin with a whole page: a longer path would split that page many times.
        path = from_cursor(first)[: items.paging.depth].rstrip("0")
        at = to_cursor(path)
        while at < end:
            found, path = items.scan(path, 1, leaves=1)
            begin, at = at, to_cursor(path) if path else POSITIONS
            if begin < first or at > end:
                found = {
                    n: c for n, c in found.items() if first <= position_of(n) < end
                }
            yield found, min(max(at, first), end)


def _is_inside(position: int, spans: list[Span]) -> bool:
    following_span = bisect(spans, (position, POSITIONS))
    return following_span > 0 and position < spans[following_span - 1][1]


def changed_pages(
    keyspace: Keyspace, key: str, rows: Iterable[str], bytes_max: int
) -> ChangedPages | None:
    """
    Return the patch for the written rows of a collection; None if it has no items.

    :param bytes_max: the items are left out if they have more bytes, or are many.
    """
    if (pages := _pages_of(keyspace, key)) is None:
        return None
    names = [parse_page_name(row[len(rows_of(key)) :]) for row in rows]
    spans = merged_spans(span_of(path) for tree, path in names if tree in pages.trees)
    kind, items, examined = pages.head.kind, dict[bytes, bytes](), 0
    without_items = ChangedPages(_shape_of(pages), spans)
    for found, _ in _leaves(pages, spans):
        items |= found
        examined += _LEAF_ITEMS + len(found)
        bytes_max -= sum(map(len, found)) + sum(map(len, found.values()))
        if bytes_max <= 0 or examined > EXAMINED_MAX:
            return without_items
    chunk = CollectionChunk(kind, items, 1, 0, keyspace.field_expiries(key, items))
    return ChangedPages(without_items.shape, spans, chunk.pack())


def patch(keyspace: Keyspace, args: Args) -> Reply:
    """
    KVS.PATCH key patch [STRICT]: make some spans of a collection equal to a ``Patch``.

    The reply is ``POSITIONS``, up to which the spans are equal, or ``NO_COLLECTION``.
    With ``STRICT`` the latter is an error, so that the step writes nothing.
    """
    key, new = args.key(), Patch.of(args.take())
    if keyspace.kind(key) is not new.kind:
        if args.rest():
            raise RedisError("ERR no collection of the patch's type")
        return NO_COLLECTION
    old: Items = {}
    for found, _ in _leaves(keyspace.items(key, new.kind), new.spans):
        old |= found
    items = {
        name: content
        for name, content in args.meter.charging(new.items.items(), _ITEM_US)
        if _is_inside(position_of(name), new.spans)
    }
    expiries = keyspace.field_expiries(key, old)
    changed = {
        name: content
        for name, content in args.meter.each(items.items())
        if old.get(name) != content
        or expiries.get(name) != new.field_expiries.get(name)
    }
    if keyspace.expiry(key) != new.expires:
        keyspace.renew(key, new.expires)
    # Add before removing: a collection without items would lose its TTL.
    if changed:
        keyspace.put_items(key, new.kind, changed, VALUE_BYTES_MAX)
        expiries = {n: at for n, at in new.field_expiries.items() if n in changed}
        keyspace.expire_fields(key, expiries)
    if gone := [name for name in old if name not in items]:
        keyspace.remove(key, new.kind, gone)
    if _size(items) > _size(old):
        keyspace.access.note_growth()
    keyspace.notify(key, DERIVED)
    return POSITIONS


def _size(items: Items) -> int:
    return len(items) + sum(map(len, items)) + sum(map(len, items.values()))
