"""
A node's cache of decoded hashes, sets and sorted sets.

Invariant: an entry is exactly what its bytes decode to, and is used only for equal
bytes.  So no write, merge or rollback has to invalidate it.  A writer takes the entry
out before it changes it, so a step that fails leaves no change in the cache.
"""

from __future__ import annotations

from msgspec import Struct

from twisted_kvs.core.lru_cache import LruCache

from .contents import Content
from .ranking import Ranking
from .state import State

DECODED_BYTES_MAX = 32 * 2**20
"""Limit for the memory of decoded values: at least 50,000 short fields or members."""
_VALUE_BYTES, _ITEM_BYTES = 1500, 250
"""Estimated memory overhead, in bytes, of one decoded CRDT and of each of its fields or
members; counts against the cache's limit."""


class Decoded(Struct, gc=False):
    """An entry in the cache of decoded CRDTs: the stored bytes, and their content."""

    value: bytes
    content: Content
    ranking: Ranking | None = None
    """The members of a sorted set in the order of their scores; None until a command
    has needed that order."""


class DecodedValues:
    """
    An LRU cache of decoded values.

    A key has one entry from its last write, with the merge history, and one from a
    read.  During a commit, reads show the old value and must not evict the new one.
    """

    def __init__(self) -> None:
        self._entries: LruCache[tuple[str, type[Content]], Decoded] = LruCache(
            DECODED_BYTES_MAX, size=_size
        )

    def find(self, key: str, value: bytes) -> Decoded | None:
        """
        Return the cached decoded form of the CRDT that ``key`` stores as the bytes
        ``value``; None if it is not cached.  The caller must not change it.
        """
        for form in State, Content:
            found = self._entries.get((key, form))
            if found is not None and found.value == value:
                return found
        return None

    def take(
        self, key: str, value: bytes | None
    ) -> tuple[State | None, Ranking | None]:
        """
        Take a key's decoded CRDT out of the cache, so that the caller may change it.
        Return it with its order by score, if it is a sorted set that has one cached;
        ``(None, None)`` if nothing is cached for the stored bytes ``value``.
        """
        found = self._entries.pop((key, State))
        if found is None or found.value != value:
            return None, None
        assert isinstance(found.content, State)
        return found.content, found.ranking

    def keep(self, key: str, decoded: Decoded) -> None:
        """
        Cache a key's decoded CRDT, so that later commands need not decode it again.
        Strings and counters are not cached: they are quick to decode.
        """
        if not decoded.content.kind.is_string:
            self._entries.put((key, type(decoded.content)), decoded)


def _size(key: tuple[str, object], decoded: Decoded) -> int:
    content = decoded.content
    count = len(content.items)
    if isinstance(content, State):
        count += len(content.history.removed) + len(content.history.leaving)
    return _VALUE_BYTES + len(key[0]) + 2 * len(decoded.value) + _ITEM_BYTES * count
