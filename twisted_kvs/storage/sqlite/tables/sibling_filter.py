"""
Keeps a listing that jumps over tombstones from showing a deleted key.

In a partition, one node sets ``b``, and another deletes it later.  After the heal the
store has both rows as siblings.  The tombstone wins, so ``GET b`` finds nothing.  But a
listing that has met 16 deleted keys goes on in the live rows alone::

    live rows       b = value            the listing would show b
    dead rows   a   b   c   d   e        tombstones, which it jumps over

A row is dead if it is a tombstone, an emptied CRDT or an expired value that
``hiding.py`` has hidden, and otherwise live (``liveness.py``).

The listing could search the dead rows for each key that it shows.  But once there are
many tombstones, each search reads another page of the index, and few keys have
siblings.  So it searches only for the keys that are marked in a filter: a fixed table
in memory, indexed by the hash of the key.  Here ``b`` is marked, so the listing finds
its tombstone and leaves it out.

Invariant: each key with both a live and a dead row is marked, before a commit stores
the second of them.  A wrong mark costs only the search.  Keys share marks, so none can
be removed; ``renew`` builds a new table instead.

``CommitWriter`` calls ``mark`` for each commit that may leave siblings, and the query
``from_key`` in ``queries/lookups.py`` tests the marks.
``test_sibling_between_slices`` in ``storage/sqlite/test_hiding.py`` plays the
case during a renewal.  Listings: ``docs/internals/protocol/requests.md``.

Rule: R24, lists.
"""

from __future__ import annotations

from collections.abc import Sequence

import apsw
import msgspec

from .liveness import IS_DEAD, IS_LIVE, KEY_HASH
from .memtable import select_stored
from .migrations import is_indexed_by_liveness

BUCKETS = 2**16
MARKED_MAX = BUCKETS // 8
"""After this many new marks, the table is rebuilt from the store."""
DEAD_ROWS_MAX = 250_000
"""With more dead rows than this, the table is not rebuilt: that takes too long."""
SLICE_ROWS = 2000
"""How many dead rows one slice of that work examines; commits wait for it."""
SKIPPED_CALLS = 2000
"""
After a count has found too many dead rows, so many calls of ``renew`` skip the count.
"""
IS_MARKED = f"substr(?3, key_hash % {BUCKETS} + 1, 1) = x'01'"
"""The SQL condition for a marked row; its parameter is ``SiblingFilter.table``."""
_HAS_LIVE = select_stored("1", f"{IS_LIVE} AND key = own.key")
_DEAD_ROW = f"SELECT 1 FROM version WHERE {IS_DEAD} = 1 LIMIT 1 OFFSET ?"  # noqa: S608  # constant
# The bounds are bytes, so that one can lie beyond all keys.
_BEYOND = b"\xff"
_SLICE_END = (
    f"SELECT CAST(key AS BLOB) FROM version WHERE {IS_DEAD} = 1"  # noqa: S608  # constant
    " AND key > CAST(? AS TEXT) ORDER BY key LIMIT 1 OFFSET ?"
)
_IN_SLICE = f"{IS_DEAD} = 1 AND key BETWEEN CAST(?1 AS TEXT) AND CAST(?2 AS TEXT)"
_MIXED = (
    f"SELECT json_group_array({KEY_HASH} % {BUCKETS})"  # noqa: S608  # constant
    f" FROM ({select_stored('key, key_hash', _IN_SLICE)}) AS own"
    f" WHERE EXISTS ({_HAS_LIVE})"
)


class SiblingFilter:
    """The marks of one store; the writing thread changes them, any may read them."""

    def __init__(self, connection: apsw.Connection) -> None:
        """Until the first ``renew``, all keys are marked."""
        self._connection = connection
        self.table = bytearray(b"\1" * BUCKETS)
        self._new_marks, self._calls_to_skip = MARKED_MAX, 0
        self._next_table: bytearray | None = None
        """The table that is being made; it is complete up to the key ``_reached``."""
        self._reached = b""

    @property
    def is_renewing(self) -> bool:
        return self._next_table is not None and self._reached != _BEYOND

    def mark(self, key_hashes: Sequence[int]) -> None:
        """Mark keys that may have siblings."""
        self._new_marks += len(key_hashes)
        for table in filter(None, (self.table, self._next_table)):
            for key_hash in key_hashes:
                table[key_hash % BUCKETS] = 1

    def renew(self) -> None:
        """
        Begin a new table if many marks may be wrong, and switch to it once it is
        complete.

        Call it only while no stage is filling, and readers see the last commit.  Until
        they see it, they need the marks of the rows that this commit has removed.
        """
        if self._next_table is None:
            self._begin_table()
        if self._next_table is not None and not self.is_renewing:
            self.table, self._next_table = self._next_table, None

    def _begin_table(self) -> None:
        # Keep all keys marked with the old index, where the search is cheap: it has the
        # rows of a key side by side.
        if self._new_marks < MARKED_MAX or not is_indexed_by_liveness(self._connection):
            return
        if self._calls_to_skip:
            self._calls_to_skip -= 1
        elif list(self._connection.execute(_DEAD_ROW, (DEAD_ROWS_MAX,))):
            # To count the dead rows takes some milliseconds, too many for each call.
            self._calls_to_skip = SKIPPED_CALLS
        else:
            self._next_table = bytearray(BUCKETS)
            self._reached, self._new_marks = b"", 0
            self.renew_slice()

    def postpone(self) -> None:
        """Keep the present table until the next ``renew``."""
        self._next_table, self._new_marks = None, MARKED_MAX

    def renew_slice(self) -> None:
        """Continue ``renew``; call it only while no transaction has changed a row."""
        if (table := self._next_table) is None or not self.is_renewing:
            return
        execute, first = self._connection.execute, self._reached
        [(last,)] = list(execute(_SLICE_END, (first, SLICE_ROWS - 1))) or [(_BEYOND,)]
        [(buckets,)] = execute(_MIXED, (first, last))
        for bucket in msgspec.json.decode(buckets, type=list[int]):
            table[bucket] = 1
        self._reached = last
