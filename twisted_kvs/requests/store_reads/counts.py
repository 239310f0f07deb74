"""
The number of keys in each database, from the counts that each commit stores.

Rule: R24, lists.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from attrs import define

from twisted_kvs.core.gc.key_counts import KeyCounts, recounted, shown_at
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.unread import LOADED_BYTES_MAX
from twisted_kvs.core.versions import deciding_bytes
from twisted_kvs.storage.api import END, is_full
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.store import SqliteStorage


@define(eq=False, repr=False, slots=False)
class StoredCounts:
    """Counts the durable keys without listing them."""

    _replica: Replica
    _committer: Committer
    _storage: SqliteStorage
    _wall_us: Callable[[], int]

    @property
    def are_kept(self) -> bool:
        """Whether the store has counts of all keys of the cluster."""
        is_whole = self._replica.holds_all and not self._committer.result.unfolded
        is_wrong = self._storage.count_fault or self._replica.antichains.clears.hides
        return is_whole and not is_wrong

    def at(self, began_us: int, without: Collection[str] = ()) -> KeyCounts | None:
        """
        Return the store's counts, less the values that had expired when a request
        began; None unless they ``are_kept``, if too many values have expired or changed
        to read them at once, or if the clock was set back.

        :param without: keys that the caller counts itself.
        """
        if not self.are_kept:
            return None
        storage, antichains = self._storage, self._replica.antichains
        _, until, counts = storage.readable
        wall_us = max(began_us, until.expires)
        expired = [one for one in storage.by_expiry(until) if one.expires <= wall_us]
        if is_full(expired) or until.dot != END or until.expires > self._wall_us():
            return None
        # Recount the keys of a running commit, too: the store may already lack the
        # versions that it removes.
        keys = [*{*[one.key for one in expired], *antichains.pending_keys(), *without}]
        antichains.prepare(keys)
        found = [antichains.durable(key) for key in keys]
        if sum(map(deciding_bytes, found)) > LOADED_BYTES_MAX:
            return None
        load = antichains.values.load
        old = [
            one for siblings in found for one in shown_at(siblings, until.expires, load)
        ]
        shown = [one for siblings in found for one in shown_at(siblings, wall_us, load)]
        new = [one for one in shown if one[0] not in without]
        return recounted(counts, old, new)
