"""
Lets ``WATCH`` notice a key that was created and removed, after compaction has
dropped every version of it::

    client 1    WATCH lock       the key is missing
    client 2    SET lock 2 PX 100
                                 seconds later, a seal replaces the expired value
    client 1    MULTI ... EXEC   the key is missing again; must fail

The store cannot tell this from a key that no client has written.  To fail whenever
anything was compacted since the ``WATCH`` would starve the transactions of a busy
cache.  The graves of the change feed do not help either: they name the seal, and a seal
may as well replace a delete from before the ``WATCH``.

So each replica remembers in memory which writes the latest seals have replaced.
``WATCH`` notes the version vector of its replica, and ``EXEC`` fails if that vector
does not cover such a write of the key.  The two may run at different replicas.

The record is complete above a vector, its horizon.  That rises when the process starts,
when the record overflows, and when seals arrive in a stage.  A ``WATCH`` below the
horizon may have missed a write, so its ``EXEC`` fails, too.  The next one is above it.

The opposite case is a ``DEL`` that finds no value while a member is away.  It writes a
tombstone, and yet ``EXEC`` must succeed.  To ignore that tombstone would be wrong: it
may have replaced the trace of a real change.  So the replica that writes it remembers
which writes it stands for.

``Replica`` calls ``add``, ``BatchWriter`` calls ``add_missed_delete``, and
``Keyspace.has_changed`` asks.  The cases are in ``resp/test_watched_absence.py``.

Rule: R57, steps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache

import msgspec

from twisted_kvs.core.causality import (
    EMPTY,
    Actor,
    Dot,
    VersionVector,
    covers,
    join,
    leq,
)
from twisted_kvs.core.formats.base64url import from_base64url, to_base64url
from twisted_kvs.core.gc.retired_actors import Retired
from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.core.memory_limits import MemoryLimits
from twisted_kvs.core.versions import Outlines, Version, competing

BYTES_MAX = 16 * 2**20
"""Limit for the memory of the record: at least the last 25,000 keys of 30 bytes."""
_MISSED_BYTES_MAX = 4 * 2**20
"""Limit for the record of deletes that have found no value: about the last 5,000."""
_ENTRY_BYTES = 300
_decode = msgspec.msgpack.Decoder(dict[Actor, int]).decode


class SealedKeys:
    """The writes that one replica has lately seen replaced by seals."""

    def __init__(
        self,
        stored: VersionVector,
        *,
        durable: Callable[[], VersionVector],
        shared: Callable[[], str],
        retired: Callable[[], Retired],
        memory: MemoryLimits,
    ) -> None:
        """
        :param stored: the version vector with which the process starts.
        :param durable: returns the durable version vector.
        :param shared: returns the generation of ``retired`` that all members know; its
            marker keeps a checkpoint short.
        """
        self._durable, self._shared, self._retired = durable, shared, retired
        self._memory = memory
        self.clear()
        self.lose(stored)

    def clear(self) -> None:
        """Begin anew, because the node has dropped its data and its version vector."""
        self._young: dict[str, tuple[Dot, ...]] = {}
        self._old: dict[str, tuple[Dot, ...]] = {}
        """The entries that the next overflow drops."""
        self._young_bytes = 0
        self._young_upto: dict[Actor, int] = {}
        self._old_upto: dict[Actor, int] = {}
        self._horizon: VersionVector = EMPTY
        self._missed: LruCache[Dot, frozenset[Dot]] = LruCache(
            self._memory.cache(_MISSED_BYTES_MAX),
            size=lambda _, dots: _ENTRY_BYTES + 100 * len(dots),
        )
        """For the tombstone of a delete that has found no value: the writes that it
        stands for."""

    def add(self, key: str, siblings: Outlines, seal: Version | None = None) -> None:
        """Record that a seal, or else a clear, replaces the siblings of a key."""
        # A replica that was away may get a seal without the write that it replaces.
        if seal and not siblings:
            dots: tuple[Dot, ...] = (seal.dot,)
        elif len(siblings) == 1 and siblings[0].ts >= 0 and not siblings[0].evicted:
            dots = ((siblings[0].actor, siblings[0].counter),)  # Nearly every key.
        elif not (dots := tuple(competing(siblings))):
            return
        self._young[key] = dots
        for actor, counter in dots:
            if counter > self._young_upto.get(actor, 0):
                self._young_upto[actor] = counter
        self._young_bytes += _ENTRY_BYTES + len(key)
        if 2 * self._young_bytes > self._memory.cache(BYTES_MAX):
            self.lose(self._old_upto)
            self._old, self._old_upto = self._young, self._young_upto
            self._young, self._young_upto, self._young_bytes = {}, {}, 0

    def add_missed_delete(self, tombstone: Version, replaced: Outlines) -> None:
        """Record the tombstone of a delete that has found no value."""
        dots = [*competing(replaced), *self._sealed(tombstone.key)]
        self._missed.put(tombstone.dot, self._changes(dots))

    def lose(self, upto: VersionVector) -> None:
        """Record that seals may have replaced any of these writes without an entry."""
        self._horizon = join(self._horizon, upto)

    def checkpoint(self) -> str:
        """Return the durable version vector as text, for ``unseen`` at any replica."""
        vv = self._retired().pack(self._durable(), self._shared())
        return to_base64url(msgspec.msgpack.encode(dict(vv))).decode()

    def unseen(self, key: str, checkpoint: str, stored: list[Dot]) -> list[Dot] | None:
        """
        Return the writes of a key that may be changes since a checkpoint; None if they
        are not known.

        :param stored: the dots of its versions that ``WATCH`` has not found.
        """
        seen = self._retired().unpack(_vector_of(checkpoint))
        if not leq(self._horizon, seen):
            return None
        new = stored + [dot for dot in self._sealed(key) if not covers(seen, dot)]
        return [
            dot for dot in self._changes(new) if dot in new or not covers(seen, dot)
        ]

    def _sealed(self, key: str) -> tuple[Dot, ...]:
        return self._young.get(key) or self._old.get(key, ())

    def _changes(self, dots: Iterable[Dot]) -> frozenset[Dot]:
        """Replace each missed delete among some writes by those that it stands for."""
        changes: set[Dot] = set()
        for dot in dots:
            earlier = self._missed.get(dot)
            changes |= {dot} if earlier is None else earlier
        return frozenset(changes)


@lru_cache(maxsize=4)  # The keys of one WATCH share their checkpoint.
def _vector_of(checkpoint: str) -> VersionVector:
    return _decode(from_base64url(checkpoint.encode()))
