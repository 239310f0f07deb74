"""
The graveyard: compacted deletes that a store remembers for the change feed (R26).

Compaction replaces a tombstone by a *seal*, and finally drops that, too (R9).  A reader
of the feed that was away meanwhile would keep the deleted value for ever.  So the store
keeps the dot and the key of each dropped seal, which is a *grave*, and the feed reports
it like a version.

If there are too many graves, or if keys were removed without one, the *horizon*, the
version vector above which the graves are complete, rises to the compaction floor.  A
reader whose checkpoint covers the horizon misses no deletion.

Invariant: graves are removed one commit after the horizon has risen above them.  The
store may show a commit before it is published, and until then the old horizon counts.
"""

from __future__ import annotations

from twisted_kvs.core.causality import EMPTY, VersionVector
from twisted_kvs.core.gc.retired_actors import Retired
from twisted_kvs.core.rows import is_internal
from twisted_kvs.core.versions import Version

from .reader import Change, VersionReader
from .state import GraveyardChanges, ReplicaState

GRAVES_SHARE = 10
"""Bounds the disk space for remembering deleted keys, which readers of the change feed
need after the tombstones are gone.  These records (graves) are discarded when they
outnumber both ``Settings.graves_min`` and the visible versions divided by this
number."""


class Graveyard:
    """
    Remembers deleted keys after compaction has dropped their tombstones, so that a
    reader of the change feed who was away still learns of the deletes.

    The list of these records (graves) is bounded; it is complete above the version
    vector ``horizon``.
    """

    def __init__(self, reader: VersionReader, *, graves_min: int) -> None:
        """
        Start the list of deleted keys (graves) that the change feed reports after their
        tombstones are gone; call ``load`` next.

        :param reader: counts the durable graves and versions.
        :param graves_min: up to this many graves are never discarded for their number.
        """
        self._reader = reader
        self._graves_min = graves_min
        self.horizon: VersionVector = EMPTY
        self.packed_horizon: VersionVector = EMPTY
        """The version vector above which the change feed can still report every delete
        (the horizon), as written to disk: with retired actors abbreviated.  Cached
        until it rises, because every commit stores it (R20)."""
        self._clear(0)

    def _clear(self, graves: int) -> None:
        self._graves = graves
        self._new: list[Change] = []
        self._traceless = self._outdated = False

    def load(self, stored: ReplicaState, horizon: VersionVector) -> None:
        """
        Reload from disk how many deleted keys are remembered for the change feed, and
        the version vector above which none is missing (the horizon).

        :param horizon: the horizon of ``stored``, with its retired actors listed in
            full.
        """
        self._clear(self._reader.count_graves())
        self.horizon = horizon
        self.packed_horizon = stored.floor if stored.horizon is None else stored.horizon

    def bury(self, seals: list[Version]) -> None:
        """
        Remember, for the change feed, the deletes whose last tombstones (seals) the
        open commit drops.
        """
        # Also if other versions of the key are left: a reader may have received these
        # while the deletion won against them.
        self._new += [
            (seal.dot, seal.key) for seal in seals if not is_internal(seal.key)
        ]

    def lose(self) -> None:
        """
        Record that the next disk commit removes keys without remembering their deletion
        for the change feed, so that readers of the feed that are behind must start
        over.
        """
        self._traceless = True

    def close(self, floor: VersionVector, retired: Retired) -> GraveyardChanges | None:
        """
        Return how the next disk commit changes the list of deleted keys that is kept
        for the change feed; None if not at all.

        If the list is too long or has become incomplete, it is given up: the horizon,
        the version vector below which readers must start over, rises to ``floor``.

        :param floor: the compaction floor after this commit; covers every tombstone
            (seal) that compaction has dropped.
        :param retired: the retired actors, to abbreviate the stored horizon.
        """
        if not (self._new or self._traceless or self._outdated):
            return None
        new, emptied = self._new, self._outdated
        graves = len(new) if emptied else self._graves + len(new)
        limit = max(self._graves_min, self._reader.count() // GRAVES_SHARE)
        rises = self._traceless or graves > limit
        self._clear(graves)
        if rises:
            self.horizon = floor
            self.packed_horizon = retired.pack(floor, retired.head)
            self._outdated = True
            new = []
        return GraveyardChanges(emptied=emptied, graves=tuple(new))
