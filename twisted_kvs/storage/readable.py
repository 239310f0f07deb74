"""
Counts the bytes that clients can read in an SQLite store, for the cap (R45).

Invariant: ``Readable.size`` is the sum of ``counted_bytes`` over all keys.  Only rows
in no stage count, and no value that has expired by ``Readable.until``.
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import TypeAlias

import msgspec

from twisted_kvs.core.gc.usage import Sized, counted_bytes, measure, value_bytes
from twisted_kvs.core.rows import AFTER_INTERNAL, RECEIPTS
from twisted_kvs.core.values import merges

from .api import END, Cursor, Expiry, Readable
from .columns import AllColumns
from .fresh import select_stored
from .liveness import ANY_LIVENESS
from .pieces import IS_CRDT, LENGTH
from .queries import EXPIRING, KEYS_AT_ONCE

PASSED_ROWS, PASSED_BYTES = 2000, 64 * 2**20
"""Limits for the values whose expiry one commit takes into account."""
_Row: TypeAlias = tuple[int, str, int, int, int, int, int]
"""Dot, key, length, expiry, timestamp, whether it is a CRDT, and stage."""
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
_EXPIRY = f"expires, dot, key, {LENGTH}"
_EXPIRED = (
    select_stored(_EXPIRY, "expires != 0 AND expires = ?1 AND dot > ?2")
    + " UNION ALL "
    + select_stored(_EXPIRY, "expires != 0 AND expires > ?1 AND expires <= ?3")
    + " ORDER BY expires, dot"
)
_UNUSUAL = f"""
SELECT key FROM version GROUP BY key HAVING count(*) > 1
UNION SELECT key FROM fresh
UNION SELECT key FROM version WHERE stage != 0
UNION SELECT key FROM version WHERE key > '{RECEIPTS}' AND key < '{AFTER_INTERNAL}'
"""  # noqa: S608  # constant


class ReadableRows:
    """Computes the next ``Readable`` of a store; call it before the rows change."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._execute = connection.execute

    def measure(self, data_bytes: int, stages: Collection[int]) -> Readable:
        """
        Count a store that has no count yet; of most keys, only the index is read.

        :param data_bytes: the size of all values in ``stages``.
        """
        found = self._execute(f"SELECT CAST(key AS BLOB) FROM ({_UNUSUAL})")  # noqa: S608  # constant
        size, until = data_bytes, Readable().until
        while keys := found.fetchmany(KEYS_AT_ONCE):
            rows = self._rows([key.decode(errors="replace") for (key,) in keys])
            size -= measure([row[1:4] for row in rows if row[6] in stages]).data
            size += _size(rows, until)
        return Readable(size, until)

    def changed(
        self,
        before: Readable,
        keys: Iterable[str],
        removed: Collection[int],
        added: Sequence[AllColumns] = (),
    ) -> Readable:
        """Count the removal of some rows of ``keys``, and the addition of others."""
        old, gone = self._rows(keys), set(removed)
        new = [row for row in old if row[0] not in gone]
        new += [(r[0], r[1], len(r[2]), r[7], r[3], merges(r[2]), 0) for r in added]
        return _recounted(before, old, new, before.until)

    def folded(self, before: Readable, keys: list[str], dots: set[int]) -> Readable:
        """Count that some rows of ``keys`` leave their stage."""
        old = self._rows(keys)
        new = [(*row[:6], 0) if row[0] in dots else row for row in old]
        return _recounted(before, old, new, before.until)

    def passed(self, before: Readable, wall_us: int) -> Readable:
        """Move ``until`` towards a time, also back, by a limited number of values."""
        until, (expires, dot) = Expiry(wall_us, END), before.until
        is_back = until < before.until
        if is_back:
            found = self._execute(EXPIRING, (expires, min(dot + 1, END), -1))
        else:
            found = self._execute(_EXPIRED, (expires, dot, wall_us))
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
        return _recounted(before, rows, rows, until)

    def _rows(self, keys: Iterable[str]) -> list[_Row]:
        (rows,) = self._execute(_OF_KEYS, (msgspec.json.encode([*keys]),)).fetchone()
        return _decode_rows(rows)


def lone_bytes(rows: Iterable[tuple[int, str, int, int]], until: Expiry) -> int:
    """Return what rows without siblings count: each as dot, key, length and expiry."""
    return sum(
        [
            value_bytes(key, length)
            for dot, key, length, expires in rows
            if not expires or (expires, dot) > until
        ]
    )


def _size(rows: list[_Row], until: Expiry) -> int:
    by_key = defaultdict[str, list[Sized]](list)
    for row in rows:
        if not row[6]:
            by_key[row[1]].append((row[4], lone_bytes([row[:4]], until), bool(row[5])))
    return sum(map(counted_bytes, by_key.values()))


def _recounted(
    before: Readable, old: list[_Row], new: list[_Row], until: Expiry
) -> Readable:
    return Readable(before.size - _size(old, before.until) + _size(new, until), until)
