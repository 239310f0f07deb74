"""
An approximate least-recently-used (LRU) cache with a limit in bytes.

Each read of a key passes it.  With cachetools in its place, an HTTP GET takes a tenth
more CPU time, and a Redis GET 6 % more (``python -m bench --against``).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class LruCache(Generic[K, V]):
    """
    An approximate LRU cache with a limit in bytes.

    It consists of two dicts.  When the young one is full it replaces the old one, and
    every entry that was not used since the last swap is dropped.
    """

    def __init__(self, bytes_max: int, *, size: Callable[[K, V], int]) -> None:
        """
        :param bytes_max: limit for the size of all entries together.
        :param size: returns about how many bytes an entry takes.
        """
        self._half_bytes = bytes_max // 2
        self._size = size
        self.clear()

    def clear(self) -> None:
        self._young: dict[K, tuple[V, int]] = {}
        self._old: dict[K, tuple[V, int]] = {}
        """The entries from before the last swap, each value with its size in bytes."""
        self._young_bytes = 0

    def get(self, key: K) -> V | None:
        entry = self._young.get(key)
        if entry is None:
            entry = self._old.get(key)
            if entry is None:
                return None
            self.put(key, entry[0])
        return entry[0]

    def pop(self, key: K) -> V | None:
        """Remove a key and return its value; None if it is absent."""
        entry = self._old.pop(key, None)
        if key in self._young:
            entry = self._young.pop(key)
            self._young_bytes -= entry[1]
        return None if entry is None else entry[0]

    def discard(self, keys: Collection[K]) -> None:
        """Remove many keys, in less time than ``pop`` takes for each."""
        for key in self._old.keys() & keys:
            del self._old[key]
        for key in self._young.keys() & keys:
            self._young_bytes -= self._young.pop(key)[1]

    def missing(self, keys: Iterable[K]) -> list[K]:
        """Return the keys that are not cached, and mark the cached keys as used."""
        return [k for k in keys if k not in self._young and self.get(k) is None]

    def put(self, key: K, value: V) -> None:
        """Cache a value, unless it has more than half the limit."""
        size = self._size(key, value)
        if size > self._half_bytes:
            # Remove the key's earlier value, which ``get`` would otherwise return.
            self.pop(key)
            return
        previous = self._young.get(key)
        if previous is not None:
            self._young_bytes -= previous[1]
        self._young_bytes += size
        if self._young_bytes > self._half_bytes:
            self._old, self._young, self._young_bytes = self._young, {}, size
        self._young[key] = value, size
