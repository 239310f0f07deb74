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
"""About how much memory a decoded value and each item take, beside their bytes."""


class Decoded(Struct, gc=False):
    """A stored value with its decoded form."""

    value: bytes
    content: Content
    ranking: Ranking | None = None
    """The order of a sorted set, once a command has needed it."""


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
        """Return the decoded form of a key's value, if cached; only for reading."""
        for form in State, Content:
            found = self._entries.get((key, form))
            if found is not None and found.value == value:
                return found
        return None

    def take(
        self, key: str, value: bytes | None
    ) -> tuple[State | None, Ranking | None]:
        """
        Remove the decoded form of a key's value, and return it for changes; ``(None,
        None)`` if it is not cached.
        """
        found = self._entries.pop((key, State))
        if found is None or found.value != value:
            return None, None
        assert isinstance(found.content, State)
        return found.content, found.ranking

    def keep(self, key: str, decoded: Decoded) -> None:
        """Cache a decoded value, unless it is a string, which is quick to decode."""
        if not decoded.content.kind.is_string:
            self._entries.put((key, type(decoded.content)), decoded)


def _size(key: tuple[str, object], decoded: Decoded) -> int:
    content = decoded.content
    count = len(content.items)
    if isinstance(content, State):
        count += len(content.history.removed) + len(content.history.leaving)
    return _VALUE_BYTES + len(key[0]) + 2 * len(decoded.value) + _ITEM_BYTES * count
