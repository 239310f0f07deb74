"""
Marks the keys whose value may have a tombstone or a hidden value as a sibling.

A listing that jumps over the tombstones must still find these (R24).  A search for each
key would read a page of the index for each key, once there are many tombstones.  So it
searches only for the *marked* keys: a fixed table in memory, by the hash of the key.

Invariant: each key with both a live and a dead row is marked, before a commit stores
the second of them.  A wrong mark costs only the search.
"""

from __future__ import annotations

from collections.abc import Sequence

import apsw
import msgspec

from .fresh import select_stored
from .liveness import IS_DEAD, IS_LIVE, KEY_HASH
from .schema import is_indexed_by_liveness

PLACES = 2**16
MARKED_MAX = PLACES // 8
"""After so many new marks, the table is made anew from the store."""
DEAD_ROWS_MAX = 250_000
"""With more dead rows than this, the table is not made anew: commits wait for that,
here for about 0.3 s."""
SKIPPED_CALLS = 100
IS_MARKED = f"substr(?2, key_hash % {PLACES} + 1, 1) = x'01'"
"""The SQL condition for a marked row; its parameter is ``KeyMarks.table``."""
_HAS_LIVE = select_stored("1", f"{IS_LIVE} AND key = own.key")
_DEAD_ROW = f"SELECT 1 FROM version WHERE {IS_DEAD} = 1 LIMIT 1 OFFSET ?"  # noqa: S608  # constant
_MIXED = (
    f"SELECT json_group_array({KEY_HASH} % {PLACES})"  # noqa: S608  # constant
    f" FROM ({select_stored('key, key_hash', f'{IS_DEAD} = 1')}) AS own"
    f" WHERE EXISTS ({_HAS_LIVE})"
)


class KeyMarks:
    """The marks of one store; the writing thread changes them, any may read them."""

    def __init__(self, connection: apsw.Connection) -> None:
        """Until the first ``renew``, all keys are marked."""
        self._connection = connection
        self.table = bytearray(b"\1" * PLACES)
        self._marked, self._skipped = MARKED_MAX, 0

    def mark(self, key_hashes: Sequence[int]) -> None:
        """Mark keys that may have siblings."""
        self._marked += len(key_hashes)
        for one in key_hashes:
            self.table[one % PLACES] = 1

    def renew(self) -> None:
        """
        Remove the wrong marks if there may be many.

        Call it only while no stage is filling, and no transaction has changed a row.
        """
        # In the old index the search is cheap: it has the rows of a key side by side.
        if self._marked < MARKED_MAX or not is_indexed_by_liveness(self._connection):
            return
        if self._skipped:
            self._skipped -= 1
        elif list(self._connection.execute(_DEAD_ROW, (DEAD_ROWS_MAX,))):
            # To count them takes some milliseconds, too many for each call.
            self._skipped = SKIPPED_CALLS
        else:
            table = bytearray(PLACES)
            [(places,)] = self._connection.execute(_MIXED)
            for place in msgspec.json.decode(places, type=list[int]):
                table[place] = 1
            self.table, self._marked = table, 0
