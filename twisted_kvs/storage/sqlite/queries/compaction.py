"""
SQL for compaction: find tombstones and rows with a past, and drop pasts.

The past of a version lists the writes that it comes after.  It can go once every member
has the version.  A seal is the tombstone by which compaction ends a deleted key, and a
grave is the dot and key that the change feed keeps of it.

Rules: R9, delete; R11, forget pasts; R45, eviction; R46, absent members.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence

import apsw
import msgspec

from twisted_kvs.core.causality import VersionVector
from twisted_kvs.core.gc.compaction import RANGE_VALUE_BYTES_MAX
from twisted_kvs.core.gc.usage import TOMBSTONE_BYTES, Usage
from twisted_kvs.core.replica.state import GraveyardChanges, Pasts
from twisted_kvs.core.values import CRDT, FREED
from twisted_kvs.core.versions import SEAL_TS
from twisted_kvs.storage.api import STORED_COUNTER_MAX, Cursor
from twisted_kvs.storage.sqlite.tables.columns import ActorNumbers
from twisted_kvs.storage.sqlite.tables.liveness import ANY_LIVENESS, IS_DEAD
from twisted_kvs.storage.sqlite.tables.memtable import insert_rows, select_stored
from twisted_kvs.storage.sqlite.tables.pieces import IS_PLAIN_REFERENCE, LENGTH
from twisted_kvs.storage.sqlite.tables.schema import IS_UNCOMPACTED
from twisted_kvs.storage.tally import Tally

from .lookups import BURY

_INDEXED = "version INDEXED BY version_unsettled"
_IS_AFTER = f"stage = ?1 AND {IS_UNCOMPACTED} AND dot > ?2"
_IS_WANTED = f"{_IS_AFTER} AND dot <= ?3"
_IS_SEAL = f"(length(value) = 0 AND ts = {SEAL_TS})"
_IS_SMALL_PLAIN = (
    f"({IS_PLAIN_REFERENCE} OR {LENGTH} BETWEEN 1 AND {RANGE_VALUE_BYTES_MAX}"
    f" AND substr(value, 1, 1) != x'{CRDT.hex()}' AND ts != {SEAL_TS})"
)
"""The SQL condition for rows whose past can be dropped without a look at their key:
short rows that hold no CRDT and no bulk seal; see ``Pasts``."""
_PAST_GOES_BY_RANGE = f"{_IS_WANTED} AND {_IS_SMALL_PLAIN}"
_IN_RANGE = f"{_IS_WANTED} AND ({_IS_SMALL_PLAIN} OR {_IS_SEAL})"
_MAY_NAME_EVICTED = f"(length(value) = 0 OR substr(value, 1, 1) = x'{FREED.hex()}')"
_EVICTION_ROWS = select_stored(
    "1", f"{IS_DEAD} = 1 AND key = own.key AND {_MAY_NAME_EVICTED}"
)
_NO_EVICTION = (
    "CASE WHEN EXISTS (SELECT 1 FROM meta WHERE name = 'evictions')"  # noqa: S608  # constant
    f" THEN NOT EXISTS ({_EVICTION_ROWS}) ELSE 1 END"
)
"""The SQL condition that the key of the row ``own`` has no row that might name evicted
versions: a tombstone or a freed value.  A store that never had an eviction
skips the search."""


def _select(columns: str, where: str) -> str:
    return select_stored(columns, where).replace("FROM version", f"FROM {_INDEXED}")


_FIRST_BY_DOT = " ORDER BY dot LIMIT ?4"
_NEXT_DOT = _select("dot", _IS_AFTER) + " ORDER BY dot LIMIT 1"
_SIBLING_SIZES = select_stored(f"{LENGTH} AS size", f"{ANY_LIVENESS} AND key = own.key")
# Compaction loads all rows of a key, so a tombstone counts with its siblings.
_UNCOMPACTED = (
    f"SELECT dot, key, (SELECT sum(size) FROM ({_SIBLING_SIZES}))"  # noqa: S608  # constant
    f" FROM ({_select('dot, key', _IS_WANTED)}{_FIRST_BY_DOT}) AS own ORDER BY dot"
)
_END_DOT = f"SELECT max(dot) FROM ({_select('dot', _IS_WANTED)}{_FIRST_BY_DOT})"  # noqa: S608  # constant
# With max(), SQLite takes the other columns from that row.
_LAST_IN_RANGE = (
    "SELECT max(dot), key, past, count(*)"  # noqa: S608  # constant
    f", json_group_array(json_array(dot & {STORED_COUNTER_MAX}, key))"
    " FILTER (WHERE is_seal)"
    f" FROM ({_select(f'dot, key, past, {_IS_SEAL} AS is_seal', _IN_RANGE)}) AS own"
    f" WHERE is_seal OR {_NO_EVICTION}"
)
_decode_seals = msgspec.json.Decoder(list[tuple[int, str]]).decode
_FORGET_RANGE = (
    f"UPDATE version AS own INDEXED BY version_unsettled SET past = NULL"  # noqa: S608  # constant
    f" WHERE {_PAST_GOES_BY_RANGE} AND {_NO_EVICTION}"
)
_ARE_SEALS = f"{_IS_WANTED} AND {_IS_SEAL}"
_MEASURE_SEALS = (
    "SELECT count(*), ifnull(sum(size), 0)"  # noqa: S608  # constant
    f" FROM ({_select('octet_length(key) AS size', _ARE_SEALS)})"
)
_DELETE_SEALS = f"DELETE FROM {_INDEXED} WHERE {_ARE_SEALS}"  # noqa: S608  # constant
_FORGET_DOTS = (
    "UPDATE version SET past = NULL"
    " WHERE dot IN (SELECT value FROM json_each(?)) AND past IS NOT NULL"
)


class UncompactedRows:
    """Compaction's queries for rows that have a past or are tombstones."""

    def __init__(self, connection: apsw.Connection, actors: ActorNumbers) -> None:
        self._execute, self._actors = connection.execute, actors
        self._connection = connection

    def _spans(
        self, upto: VersionVector, after: int, stages: Sequence[int] = (0,)
    ) -> Iterator[tuple[int, int]]:
        """
        Yield a range for each actor with uncompacted rows; most retired actors have
        none.
        """
        while dots := [
            dot
            for stage in stages
            for (dot,) in self._execute(_NEXT_DOT, (stage, after))
        ]:
            actor, counter = self._actors.named(dot := min(dots))
            first, last = dot - counter, min(upto.get(actor, 0), STORED_COUNTER_MAX)
            if counter <= last:
                yield max(first, after), first + last
            after = first + STORED_COUNTER_MAX

    def keys(
        self,
        tally: Tally,
        upto: VersionVector,
        after: Cursor,
        versions_max: int,
        bytes_max: int,
    ) -> tuple[list[str], Cursor | None]:
        """Implement ``SqliteStorage.uncompacted``."""
        assert versions_max > 0
        keys: dict[str, None] = {}
        examined, last, bytes_left = 0, after, bytes_max
        # One row more than wanted, to know whether there is another part.
        rows = self._rows(upto, after, (0, *tally.valid), versions_max + 1)
        for dot, key, length in rows:
            bytes_left -= len(key.encode()) + length
            if examined and (bytes_left < 0 or examined == versions_max):
                return list(keys), last
            if not (tally.active_fences and tally.excludes(self._actors.named(dot))):
                keys[key] = None
            examined, last = examined + 1, Cursor(dot)
        return list(keys), None

    def _rows(
        self, upto: VersionVector, after: Cursor, stages: Sequence[int], limit: int
    ) -> Iterator[tuple[int, str, int]]:
        """
        Yield the rows that need compaction: primary key, key, and its values' bytes.

        :param limit: the most rows for each actor and stage.
        """
        for span in self._spans(upto, after, stages):
            yield from heapq.merge(
                *[
                    list(self._execute(_UNCOMPACTED, (stage, *span, limit)))
                    for stage in stages
                ]
            )

    def pasts(
        self, upto: VersionVector, after: Cursor, versions_max: int
    ) -> tuple[Pasts | None, Cursor] | None:
        """Implement ``SqliteStorage.pasts``."""
        for above, last in self._spans(upto, after):
            [(end,)] = self._execute(_END_DOT, (0, above, last, versions_max))
            if end is None:
                continue
            [(dot, key, past, count, encoded)] = self._execute(
                _LAST_IN_RANGE, (0, above, end)
            )
            if not count:
                return None, end
            version = self._actors.unpack(key, (dot, b"", 0, past, 0, None))
            first = above & STORED_COUNTER_MAX
            seals = [((version.actor, n), key) for n, key in _decode_seals(encoded)]
            return Pasts.until(version, above=first, count=count, seals=seals), end
        return None

    def note_evictions(self) -> None:
        """Record that rows may name evicted versions; see ``_NO_EVICTION``."""
        self._execute("INSERT OR IGNORE INTO meta VALUES ('evictions', x'')")

    def forget_range(self, pasts: Pasts) -> int:
        """Drop the pasts of a range of versions; return how many had one."""
        if pasts.count == len(pasts.seals):
            return 0
        self._execute(_FORGET_RANGE, (0, *self._span(pasts)))
        return self._connection.changes()

    def drop_seals(self, pasts: Pasts) -> tuple[int, Usage]:
        """
        Remove the seals that are left in a range; return their number and size.

        ``pasts.seals`` lists them all: the replica already had every write of the range
        when it made that list.
        """
        wanted = 0, *self._span(pasts)
        [(count, key_bytes)] = self._execute(_MEASURE_SEALS, wanted)
        self._execute(_DELETE_SEALS, wanted)
        return count, Usage(tombstones=key_bytes + count * TOMBSTONE_BYTES)

    def bury(self, burials: GraveyardChanges) -> int:
        """Change the graves of dropped seals; return the number of changed rows."""
        deleted = (
            burials.emptied and self._execute("DELETE FROM gone").connection.changes()
        )
        graves = [(self._actors.dot(dot), key) for dot, key in burials.graves]
        insert_rows(self._connection, BURY, graves)
        return deleted + len(graves)

    def _span(self, pasts: Pasts) -> list[int | None]:
        return [self._actors.dot((pasts.actor, n)) for n in (pasts.above, pasts.last)]

    def forget(self, dots: str) -> int:
        """
        Drop the pasts of rows, and return how many had one.

        :param dots: their primary keys, as a JSON list.
        """
        return self._execute(_FORGET_DOTS, (dots,)).connection.changes()
