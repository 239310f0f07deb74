"""
Counts the keys that clients can read in an SQLite store (R24), and their bytes (R45).

Invariant: ``LiveTotals.size`` is the sum of ``counted_bytes`` over all keys, and
``LiveTotals.keys`` counts what ``shown_after`` returns for them.  Only rows in no stage
count, and no value that has expired by ``LiveTotals.until``.

Rules: R24, lists; R45, eviction.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import islice
from operator import itemgetter
from typing import TypeAlias

import apsw
import msgspec

from twisted_kvs.core.gc.key_counts import Shown, recounted, shown_after
from twisted_kvs.core.gc.usage import Sized, counted_bytes, value_bytes
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.core.values import EMPTIED, merges
from twisted_kvs.core.versions import has_eviction
from twisted_kvs.storage.api import END, Cursor, Expiry, LiveTotals
from twisted_kvs.storage.sqlite.tables.columns import ActorNumbers, AllColumns, Columns
from twisted_kvs.storage.sqlite.tables.liveness import ANY_LIVENESS
from twisted_kvs.storage.sqlite.tables.pieces import IS_CRDT, LENGTH
from twisted_kvs.storage.sqlite.tables.write_buffer import select_stored

from .lookups import EXPIRED, EXPIRING, KEYS_AT_ONCE, OF_KEY, json_list

PASSED_ROWS, PASSED_BYTES = 2000, 64 * 2**20
"""Limits for the values whose expiry one commit takes into account."""
DECIDED_MAX = 1000
"""For so many sets of siblings the result is cached, so that the next write of their
key need not merge them again."""
_Row: TypeAlias = tuple[int, str, int, int, int, int, int]
"""Dot, key, length, expiry, timestamp, whether it is a CRDT, and stage."""
LoneRow: TypeAlias = tuple[int, str, int, int]
"""Dot, key, length and expiry of a row without siblings."""
_shown = itemgetter(1, 3)
_decode_rows = msgspec.json.Decoder(list[_Row]).decode
_OF_KEYS = (
    "SELECT json_group_array(json_array(dot, key, size, expires, ts, crdt, stage))"  # noqa: S608  # constant
    " FROM ("
    + select_stored(
        f"dot, key, {LENGTH} AS size, expires, ts, {IS_CRDT} AS crdt, stage",
        ANY_LIVENESS + " AND key IN (SELECT value FROM json_each(?1))",  # noqa: S608  # constant
    )
    + ")"
)
_SEVERAL = """SELECT CAST(key AS BLOB) FROM (
SELECT key FROM version GROUP BY key HAVING count(*) > 1 UNION SELECT key FROM fresh)"""
_ORDINARY = select_stored(f"dot, CAST(key AS BLOB), {LENGTH}, expires", "+stage = 0")


class ReadableRows:
    """Computes the next ``LiveTotals`` of a store; call it before the rows change."""

    def __init__(self, connection: apsw.Connection, actors: ActorNumbers) -> None:
        self._execute, self._actors = connection.execute, actors
        self._decided = LruCache[tuple[frozenset[int], frozenset[int]], list[Shown]](
            DECIDED_MAX, size=lambda siblings, shown: 1
        )

    def measure(self) -> LiveTotals:
        """Count a store that has no count yet; this reads all rows."""
        counted, found = LiveTotals(), self._execute(_ORDINARY)
        while some := list(islice(found, KEYS_AT_ONCE)):
            lone = [(r[0], r[1].decode(errors="replace"), r[2], r[3]) for r in some]
            counted = changed_alone(counted, [], lone)
        found = self._execute(_SEVERAL)
        while keys := list(islice(found, KEYS_AT_ONCE)):
            rows = self._rows([key.decode(errors="replace") for (key,) in keys])
            counted = changed_alone(counted, [r[:4] for r in rows if not r[6]], [])
            counted = self._recounted(counted, [], rows, counted.until)
        return counted

    def changed(
        self,
        before: LiveTotals,
        keys: Iterable[str],
        removed: Collection[int],
        added: Sequence[AllColumns] = (),
    ) -> LiveTotals:
        """Count the removal of some rows of ``keys``, and the addition of others."""
        old, gone = self._rows(keys), set(removed)
        new = [row for row in old if row[0] not in gone]
        new += [(r[0], r[1], len(r[2]), r[7], r[3], merges(r[2]), 0) for r in added]
        unstored = {r[0]: (r[0], r[2], r[3], r[4], r[7], None) for r in added}
        return self._recounted(before, old, new, before.until, unstored)

    def shown(self, keys: Iterable[str], until: Expiry) -> list[Shown]:
        """Return those of ``keys`` that count, as their rows are now."""
        return self._shown(_by_key(self._rows(keys)), until, {})

    def folded(self, before: LiveTotals, keys: list[str], dots: set[int]) -> LiveTotals:
        """Count that some rows of ``keys`` leave their stage."""
        old = self._rows(keys)
        new = [(*row[:6], 0) if row[0] in dots else row for row in old]
        return self._recounted(before, old, new, before.until)

    def passed(self, before: LiveTotals, wall_us: int) -> LiveTotals:
        """Move ``until`` towards a time, also back, by a limited number of values."""
        until, (expires, dot) = Expiry(wall_us, END), before.until
        is_back = until < before.until
        if is_back:
            found = self._execute(EXPIRING, (expires, min(dot + 1, END), -1))
        else:
            found = self._execute(EXPIRED, (expires, dot, wall_us))
        keys, room = set[str](), PASSED_BYTES
        for expires, dot, key, length in found:
            if is_back and expires <= wall_us:
                break
            keys.add(key)
            if (room := room - max(length, PASSED_BYTES // PASSED_ROWS)) < 0:
                until = Expiry(expires, Cursor(dot - is_back))
                break
        found.close()
        rows = self._rows(keys)
        return self._recounted(before, rows, rows, until)

    def _rows(self, keys: Iterable[str]) -> list[_Row]:
        [(rows,)] = self._execute(_OF_KEYS, (json_list([*keys]),))
        return _decode_rows(rows)

    def _recounted(
        self,
        before: LiveTotals,
        old: list[_Row],
        new: list[_Row],
        until: Expiry,
        unstored: Mapping[int, Columns] | None = None,
    ) -> LiveTotals:
        had, has = _by_key(old), _by_key(new)
        size = before.size - _size(had, before.until) + _size(has, until)
        gone = self._shown(had, before.until, {})
        come = self._shown(has, until, unstored or {})
        return LiveTotals(size, until, recounted(before.keys, gone, come))

    def _shown(
        self, keys: list[list[_Row]], until: Expiry, unstored: Mapping[int, Columns]
    ) -> list[Shown]:
        shown = []
        for rows in keys:
            dot, key, length, expires = rows[0][:4]
            if len(rows) == 1 or all(r[2] and not (r[3] or r[5]) for r in rows):
                # Which row wins makes no difference, so no value is read.
                if length and (not expires or (expires, dot) > until):
                    shown.append((key, expires))
            elif not is_internal(key):
                shown += self._shown_among(rows, until, unstored)
        return shown

    def _shown_among(
        self, rows: list[_Row], until: Expiry, unstored: Mapping[int, Columns]
    ) -> list[Shown]:
        key, dots = rows[0][1], frozenset(row[0] for row in rows)
        passed = frozenset(row[3] for row in rows if (row[3], row[0]) <= until)
        shown = self._decided.get((dots, passed))
        if shown is None:
            stored = {row[0]: row[:6] for row in self._execute(OF_KEY, (key,))}
            columns = [unstored.get(row[0]) or stored[row[0]] for row in rows]
            siblings = tuple(self._actors.unpack(key, one) for one in columns)
            shown = shown_after(siblings, passed)
            # Beside an eviction, the winner can change with a past.
            if not has_eviction(siblings):
                self._decided.put((dots, passed), shown)
        return shown


def changed_alone(
    before: LiveTotals, removed: list[LoneRow], added: list[LoneRow]
) -> LiveTotals:
    """Count the removal and the addition of rows without siblings."""
    size, until, counts = before
    gone, come = _unexpired(removed, until), _unexpired(added, until)
    size += sum([value_bytes(row[1], row[2]) for row in come])
    size -= sum([value_bytes(row[1], row[2]) for row in gone])
    had, has = [*map(_shown, gone)], [*map(_shown, come)]
    return LiveTotals(
        size, until, counts if had == has else recounted(counts, had, has)
    )


def _unexpired(rows: list[LoneRow], until: Expiry) -> list[LoneRow]:
    return [row for row in rows if row[2] and (not row[3] or (row[3], row[0]) > until)]


def _by_key(rows: list[_Row]) -> list[list[_Row]]:
    """Return the rows that are in no stage, those of each key together."""
    by_key = defaultdict[str, list[_Row]](list)
    for row in rows:
        if not row[6]:
            by_key[row[1]].append(row)
    return list(by_key.values())


def _size(keys: list[list[_Row]], until: Expiry) -> int:
    def sized(row: _Row) -> Sized:
        is_shown = _unexpired([row[:4]], until)
        size = value_bytes(row[1], row[2]) if is_shown else 0
        # A plain value with this expiry is a freed one.
        return row[4], size, bool(row[5] or (row[2] and row[3] == EMPTIED))

    return sum([counted_bytes([sized(row) for row in rows]) for rows in keys])
