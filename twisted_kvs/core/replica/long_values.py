"""
Loads the long values that a replica needs; ``core/unread.py`` says why lookups do not.

Invariant: an outline can be loaded while its version is among the applied or durable
siblings of its key, and until the callbacks of the commit that removes it have run.  So
load it in the turn of its lookup, or look it up again.

Rule: R64, bounded transactions.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import TypeAlias, cast

from msgspec.structs import replace

from twisted_kvs.core import unread
from twisted_kvs.core.causality import Dot
from twisted_kvs.core.crdt.contents import has_field_ttls
from twisted_kvs.core.crdt.field_ttls import key_expiry
from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.core.memory_limits import PLENTY, MemoryLimits
from twisted_kvs.core.settings import MIB
from twisted_kvs.core.unread import Unread
from twisted_kvs.core.values import STORED_BYTES_MAX, VALUE_BYTES_MAX, content_length
from twisted_kvs.core.versions import (
    Antichain,
    Load,
    Outline,
    Outlines,
    Version,
    outline_of,
    unread_bytes,
    visible,
)

from .reader import VersionReader
from .remains import needs_loading, remains_of

CACHE_BYTES_MAX = 2 * (VALUE_BYTES_MAX + MIB)
"""Room for two values of the largest size: to load one takes 25 ms."""
assert CACHE_BYTES_MAX > 2 * STORED_BYTES_MAX
_VERSION_BYTES = 500
"""Approximate memory of a cached version without its value."""
_SiblingsId: TypeAlias = tuple[tuple[Dot, bool], ...]
"""The dot of each sibling, and whether it has a past, which may decide the winner."""


class LongValues:
    """Loads the values of outlines, and caches those that were used lately."""

    def __init__(
        self, reader: VersionReader, cache_bytes: int, memory: MemoryLimits = PLENTY
    ) -> None:
        self._reader = reader
        self._cache = LruCache[Dot, Version](
            cache_bytes, size=lambda _, one: _size((one,))
        )
        self._remains = LruCache[_SiblingsId, Antichain](
            memory.commit_bytes, size=lambda _, siblings: _size(siblings)
        )
        self.remains_bytes_max = memory.commit_bytes // 2 - MIB
        """The limit for one request, so that the cache surely keeps all its remains.
        Most have a few hundred bytes; those of a hash of counters up to 30 kB."""
        self.loaded_bytes = 0
        """The bytes of all values that ``load`` has read from the store."""

    def load(self, outline: Outline) -> Version:
        """Return a version with its value, which is ``DAMAGED`` if the disk fails."""
        if isinstance(outline, Version):
            return outline
        version = self._cache.get(dot := outline.dot)
        if version is None:
            self.loaded_bytes += outline.length
            self._cache.put(dot, version := self._reader.load(outline))
        elif version.past != outline.past:
            # Compaction has dropped the past.
            self._cache.put(dot, version := replace(version, past=outline.past))
        return version

    def whole(self, siblings: Outlines) -> Antichain:
        """Return siblings with their values."""
        for one in siblings:
            if not isinstance(one, Version):
                return tuple(map(self.load, siblings))
        return cast(Antichain, siblings)

    def reading(
        self, siblings_of: Callable[[str], Outlines]
    ) -> Callable[[str], Antichain]:
        """Return a lookup that also loads the values of the siblings."""
        return lambda key: self.whole(siblings_of(key))

    def shown(self, siblings: Outlines, *, wall_us: int = 0) -> Version | None:
        """Return the version that a read shows, with its value; see ``visible``."""
        if len(siblings) == 1 and isinstance(lone := siblings[0], Version):
            return None if lone.is_over(wall_us) else lone
        won = visible(siblings, wall_us=wall_us, load=self.load)
        return won if won is None or isinstance(won, Version) else self.load(won)

    def key_expiry(self, outline: Outline) -> int:
        """Return the end of a key's own TTL; only a hash with TTLs is loaded for it."""
        if not has_field_ttls(outline.value):
            return outline.expires
        return key_expiry(self.load(outline).value, outline.expires)

    def text_length(self, outline: Outline) -> int | None:
        """
        Return the length that clients see of a plain value; None if the value must be
        loaded for that.
        """
        assert outline.value is not None
        length = content_length(outline.value)
        return self._reader.text_length(outline) if length is None else length

    # For snapshots.

    def hold(self, holder: Hashable, siblings: Outlines) -> Outlines:
        """Return siblings whose values can be loaded until ``release``."""
        hold = self._reader.hold
        return tuple(
            [
                one if isinstance(one, Version) or hold(holder, one) else self.load(one)
                for one in siblings
            ]
        )

    def release(self, holder: Hashable) -> None:
        self._reader.release(holder)

    # For writes that replace a whole value.

    def remains(self, siblings: Outlines, load: Load | None = None) -> Antichain:
        """
        Return what an overwrite or a delete needs of siblings: see ``remains.py``.

        :param load: takes the place of ``self.load``, to charge a step.
        """
        load = load or self.load
        if not needs_loading(siblings):
            return remains_of(siblings, load)
        if (found := self._remains.get(name := _id_of(siblings))) is None:
            self._remains.put(name, found := remains_of(siblings, load))
        return found

    def cost_of_remains(self, siblings: Outlines) -> int:
        """Return how many bytes ``remains`` would load now, at most."""
        if needs_loading(siblings) and self._remains.get(_id_of(siblings)) is None:
            return unread_bytes(siblings)
        return 0

    # For ``PendingSiblings``.

    def keep(self, siblings: Outlines) -> Outlines:
        """Take the long values of stored siblings into the cache; return outlines."""
        for one in siblings:
            if isinstance(one, Version) and one.length > unread.LONG_BYTES:
                self._cache.put(one.dot, one)
        return without_long_values(siblings)

    def forget(self, old: Outlines, new: Outlines) -> None:
        """Free what is cached of the versions that a commit has removed."""
        for one in old:
            if not isinstance(one, Version) and one not in new:
                self._cache.pop(one.dot)
                self._remains.pop(_id_of(old))

    def clear(self) -> None:
        self._cache.clear()
        self._remains.clear()


def without_long_values(siblings: Outlines) -> Outlines:
    """Return siblings as a lookup would, if the store has them all."""
    return tuple(
        [
            outline_of(one, Unread(one.length, one.value[: unread.START_BYTES]))
            if isinstance(one, Version)
            and one.value
            and len(one.value) > unread.LONG_BYTES
            else one
            for one in siblings
        ]
    )


def _id_of(siblings: Outlines) -> _SiblingsId:
    return tuple([(one.dot, bool(one.past)) for one in siblings])


def _size(versions: Antichain) -> int:
    return sum([_VERSION_BYTES + one.length for one in versions])
