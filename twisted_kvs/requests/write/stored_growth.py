"""
Measures by how many bytes a batch would grow the data that counts for the cap, so that
``OwnerWrites`` can limit the growth.

The length of a write does not tell that.  A hash of 900 short fields has 13 kB in a
request, and 29 kB in the store.  Compared with the stored value, it could double before
it seemed to grow.  So the new values are measured in their stored form.

Rules: R32, join; R42, sequences and rows; R45, eviction; R47, pages.
"""

from __future__ import annotations

from itertools import islice, takewhile

from attrs import define

from twisted_kvs.commands.list_chunks import is_appended
from twisted_kvs.core.crdt.contents import content_of
from twisted_kvs.core.gc.usage import readable_bytes, value_bytes
from twisted_kvs.core.keys.ownership import KeyOwner
from twisted_kvs.core.keys.rows import head_of, rows_of
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.values import EMPTIED, merges
from twisted_kvs.eviction.evictor import has_rows
from twisted_kvs.requests.accepted import Accepted, NewValue
from twisted_kvs.storage.api import OUTLINES_MAX
from twisted_kvs.storage.sqlite.store import SqliteStorage

from .batch import OpenBatch

ROWS_MAX = 8 * OUTLINES_MAX
"""Limit for the freed rows that are counted for one batch; each takes time to read."""


@define(eq=False, repr=False)
class StoredGrowth:
    """Compares new values with those that this replica has."""

    _owner: KeyOwner
    _replica: Replica
    _storage: SqliteStorage

    def of(self, accepted: Accepted, batch: OpenBatch) -> int:
        """
        Return the growth in bytes; negative if the writes free more than they take.
        The owner's state does not count.
        """
        is_state = self._owner.is_state
        values = [one for one in accepted.values if not is_state(head_of(one[0]))]
        growth = sum([self._of_value(one, batch) for one in values])
        written, rows_left = {key for key, _, _ in values}, ROWS_MAX
        # A large value that is replaced as a whole frees the rows with its elements.
        # Count them as freed now, although they are removed later.
        for write in [w for w in accepted.request.writes if w.key in written]:
            siblings = self._replica.antichains.applied(write.key)
            is_replaced = any(map(has_rows, siblings)) and not is_appended(write.value)
            if is_replaced and self._replica.shows_value(
                siblings, wall_us=batch.wall_us
            ):
                sizes = self._row_bytes(write.key, rows_left)
                growth -= sum([sizes[row] for row in sizes if row not in written])
                rows_left -= len(sizes)
        return growth

    def _of_value(self, new: NewValue, batch: OpenBatch) -> int:
        (key, value, expires), replica, wall_us = new, self._replica, batch.wall_us
        old_bytes = readable_bytes(replica.antichains.applied(key), wall_us)
        if not value or expires == EMPTIED:
            return -old_bytes
        if not merges(value) or head_of(key) != key:
            return value_bytes(key, len(value)) - old_bytes
        siblings, values = replica.antichains.applied(key), replica.antichains.values
        if key not in batch.edited:
            value = (
                replica.editor.replacing(
                    values.remains(siblings), value, expires, wall_us
                )[0]
                or b""
            )
        growth = value_bytes(key, len(value)) - old_bytes
        # The history of a CRDT grows with each new writer.  Do not count that, or a
        # full cluster would refuse an update that is no larger than the old value.
        old = values.shown(siblings, wall_us=wall_us) if growth > 0 else None
        return 0 if old and _has_no_more(value, old.value) else growth

    def _row_bytes(self, head: str, count: int) -> dict[str, int]:
        prefix = rows_of(head)
        stored = islice(self._storage.by_key(prefix), count)
        rows = takewhile(lambda one: one.key.startswith(prefix), stored)
        return {one.key: value_bytes(one.key, one.length) for one in rows}


def _has_no_more(new: bytes, old: bytes | None) -> bool:
    """Whether a CRDT has no more items than an old one, and no more bytes in them."""
    if not (old and merges(old)):
        return False
    items, old_items = content_of(new).items, content_of(old).items
    sizes = [sum(map(len, [*one, *one.values()])) for one in (items, old_items)]
    return len(items) <= len(old_items) and sizes[0] <= sizes[1]
