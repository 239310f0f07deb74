"""
The graveyard: compacted deletes that a store remembers for the change feed.

Compaction replaces a tombstone by a final one, a seal, and then drops the seal, too.
Take a reader of the feed that has copied the keys ``b`` and ``c``, and is away while
``b`` is deleted and compacted.  It would keep ``b`` for ever.  So the store keeps the
dot (the id of the write) and the key of each dropped seal.  That pair is a grave, and
the feed reports it like a version.  The test of this case is
``test_deletion_is_reported_after_it_was_compacted`` in
``core/queries/test_feed.py``.

``Graveyard.horizon`` is the version vector above which the graves are complete: a
reader whose checkpoint covers it misses no deletion, and any other reader starts over.
If there are too many graves, or if keys were removed without a grave, the horizon rises
to the replica's floor, the vector that covers all compacted deletes.

Invariant: graves are removed one commit after ``horizon`` has risen above them.  The
store may show a commit before the node knows that it is durable, and until then the
node uses the old horizon.

Rules: R9, delete; R10, floor and full join; R20, retired actors; R26, feed.
"""

from __future__ import annotations

from collections.abc import Iterable

from twisted_kvs.core.causality import EMPTY, VersionVector
from twisted_kvs.core.crdt.contents import is_paged
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.gc.bulk_seals import BulkSeal
from twisted_kvs.core.gc.retired_actors import Retired
from twisted_kvs.core.keys.rows import head_of, is_clear, is_internal
from twisted_kvs.core.pages.paths import is_named_by, is_page
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.core.replica.reader import Change, VersionReader
from twisted_kvs.core.replica.state import GraveyardChanges, ReplicaState
from twisted_kvs.core.versions import Version

VERSIONS_PER_GRAVE = 10
"""Graves are discarded when they outnumber both ``Settings.graves_min`` and the visible
versions divided by this number; that bounds their disk space."""


class Graveyard:
    """The graves of one store: bounded in number, and complete above ``horizon``."""

    def __init__(
        self, reader: VersionReader, antichains: PendingSiblings, *, graves_min: int
    ) -> None:
        """
        Call ``load`` next.

        :param reader: counts the durable graves and versions.
        :param graves_min: up to this many graves are never discarded for their number.
        """
        self._reader, self._antichains = reader, antichains
        self._graves_min = graves_min
        self.horizon: VersionVector = EMPTY
        self.packed_horizon: VersionVector = EMPTY
        """The horizon as it is stored, with a marker.  Packed only when it rises,
        because every commit stores it."""
        self._clear(0)

    def _clear(self, grave_count: int) -> None:
        self._grave_count = grave_count
        self._new: list[Change] = []
        self._lacks_graves = self._horizon_rose = False

    def load(self, stored: ReplicaState, horizon: VersionVector) -> None:
        """
        Reload the number of graves and the horizon from disk.

        :param horizon: the horizon of ``stored``, with its markers expanded.
        """
        self._clear(self._reader.count_graves())
        self.horizon = horizon
        self.packed_horizon = stored.horizon or EMPTY

    def bury(self, seals: Iterable[Change]) -> None:
        """Keep graves for the seals that the open commit drops."""
        # Keep a grave even if other versions of the key are left: a reader may have
        # received these versions while the deletion won against them.
        self._new += [seal for seal in seals if self._needs_grave(seal[1])]

    def _needs_grave(self, key: str) -> bool:
        """
        Of the internal keys, a reader needs only the pages of an existing collection.
        It would otherwise keep the items of a page that was emptied, and then swept.
        And it needs the clears of ``FLUSHDB``.
        """
        if not is_internal(key) or is_clear(key):
            return True
        if not is_page(key):
            return False
        siblings, load = (
            self._antichains.applied(head_of(key)),
            self._antichains.values.load,
        )
        return is_named_by(
            key, [load(one).value for one in siblings if is_paged(one.value)]
        )

    def bury_bulk(self, version: Version) -> None:
        """Keep graves for the keys of a bulk seal that the open commit drops."""
        try:
            self._new += BulkSeal.of(version).changes()
        except ValueDamaged:
            self.lose()

    def lose(self) -> None:
        """
        Record that the open commit removes keys without graves, so that readers that
        are behind must start over.
        """
        self._lacks_graves = True

    def close(self, floor: VersionVector, retired: Retired) -> GraveyardChanges | None:
        """
        Return what the open commit changes in the graveyard; None if nothing.

        The horizon rises to ``floor`` if the graves are too many or incomplete.

        :param floor: the floor after this commit; covers every seal that was dropped.
        :param retired: to pack the stored horizon.
        """
        if not (self._new or self._lacks_graves or self._horizon_rose):
            return None
        new, is_emptied = self._new, self._horizon_rose
        grave_count = len(new) if is_emptied else self._grave_count + len(new)
        limit = max(self._graves_min, self._reader.count() // VERSIONS_PER_GRAVE)
        must_rise = self._lacks_graves or grave_count > limit
        self._clear(grave_count)
        if must_rise:
            self.horizon = floor
            self.packed_horizon = retired.shortest(floor)
            self._horizon_rose = True
            new = []
        return GraveyardChanges(emptied=is_emptied, graves=tuple(new))
