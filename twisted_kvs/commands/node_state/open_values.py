"""
A node's cache of decoded values, so that ``HGET`` need not decode its hash each time.

It holds small hashes, sets and sorted sets, the parts (heads and pages) in which large
ones are stored, and HyperLogLogs.

Invariant: an entry is found by its stored bytes, and depends on nothing else.  Each
command still asks its own state which bytes a key or page has.  So no write, expiry or
rollback can make an entry wrong, and nothing needs to invalidate one.

Rule: R47, pages.
"""

from __future__ import annotations

from collections.abc import Callable
from sys import getsizeof

from msgspec import Struct

from twisted_kvs.core.crdt.contents import Items, is_paged, unpack_content
from twisted_kvs.core.crdt.heads import trees_of
from twisted_kvs.core.crdt.hyperloglog import REGISTERS, HyperLogLog
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.core.memory_limits import PLENTY, MemoryLimits
from twisted_kvs.core.pages.paths import pages_of, path_of
from twisted_kvs.core.values import merges
from twisted_kvs.core.versions import Antichain

BYTES_MAX = 8 * 2**20
"""Limit for the memory of all entries, with the stored bytes that they keep alive."""
_STORED_BYTES_MAX = 64 * 1024
"""A larger value is not cached: hashing it takes longer than decoding it."""
_ENTRY_BYTES, _ITEM_BYTES = 400, 96
"""The most that CPython adds to an entry, and to the two byte strings of an item."""
_COUNTS_BYTES = 1200
"""The memory of the counts from which a HyperLogLog's estimate is computed."""


class _Decoded(Struct, frozen=True, gc=False):
    items: Items
    tree: bytes = b""
    """The only tree of a head without a root page; otherwise empty."""
    depth: int = 0


class OpenValues:
    """Decodes collections for commands that only read them, and keeps HyperLogLogs."""

    def __init__(self, memory: MemoryLimits = PLENTY) -> None:
        self._cache = LruCache[bytes, _Decoded | HyperLogLog](
            memory.cache(BYTES_MAX), size=_size
        )

    def items(self, value: bytes) -> Items:
        """Return the items of a stored collection or page; do not modify them."""
        return self._lookup(value).items

    def only_page(
        self, key: str, head: bytes, name: bytes, siblings: Callable[[str], Antichain]
    ) -> bytes | None:
        """
        Return the stored page that would hold a name; None unless there is exactly one
        such page.
        """
        decoded = self._lookup(head)
        if not decoded.tree:
            return None
        prefix, path = pages_of(key, decoded.tree), path_of(name)
        on_path = [
            version.value
            for digits in range(decoded.depth + 1)
            for version in siblings(prefix + path[:digits])
            if version.value
        ]
        return on_path[0] if len(on_path) == 1 else None

    def hyperloglog(self, value: bytes) -> HyperLogLog | None:
        """Return the HyperLogLog of a stored string, if it is cached."""
        found = self._cache.get(value) if len(value) <= _STORED_BYTES_MAX else None
        return found if isinstance(found, HyperLogLog) else None

    def keep_hyperloglog(self, opened: HyperLogLog) -> None:
        self._cache.put(opened.value, opened)

    def replace_hyperloglog(self, old: HyperLogLog, new: HyperLogLog) -> None:
        """
        Let a changed HyperLogLog take the place of a cached one.  Those that are only
        written stay out: each would take 16 KiB, however few elements it has.
        """
        if self._cache.pop(old.value):
            self.keep_hyperloglog(new)

    def _lookup(self, value: bytes) -> _Decoded:
        if len(value) > _STORED_BYTES_MAX:
            return _decode(value)
        if not isinstance(decoded := self._cache.get(value), _Decoded):
            self._cache.put(value, decoded := _decode(value))
        return decoded


def _decode(value: bytes) -> _Decoded:
    if not is_paged(value):
        # A page has one more byte in front.  A damaged one raises ``ValueDamaged``.
        return _Decoded(unpack_content(value if merges(value) else value[1:])[0].items)
    head = State.of(value)
    trees, paging = trees_of(head.items), head.history.paging
    assert paging is not None
    is_one_tree = len(trees) == 1 and not paging.root
    return _Decoded(head.items, trees[0] if is_one_tree else b"", paging.depth)


def _size(value: bytes, decoded: _Decoded | HyperLogLog) -> int:
    if isinstance(decoded, HyperLogLog):
        return _ENTRY_BYTES + _COUNTS_BYTES + 2 * len(value) + REGISTERS
    items = decoded.items
    return _ENTRY_BYTES + 2 * len(value) + getsizeof(items) + _ITEM_BYTES * len(items)
