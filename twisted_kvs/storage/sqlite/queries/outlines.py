"""
Reads the rows of a key without its long values, for a write that only replaces them.

Otherwise a ``DEL`` of many large values would load them all; see ``core/unread.py``.

Rule: R64, bounded transactions.
"""

from __future__ import annotations

from contextlib import suppress

import apsw

from twisted_kvs.core import unread
from twisted_kvs.core.unread import KIND_BYTES, UnreadValue, may_stay_unread
from twisted_kvs.storage.sqlite.tables.liveness import ANY_LIVENESS
from twisted_kvs.storage.sqlite.tables.memtable import StoreConnection
from twisted_kvs.storage.sqlite.tables.pieces import LENGTH, first_piece
from twisted_kvs.storage.sqlite.tables.replaced import NOT_REPLACED

from .lookups import FoundRow

_OF_KEY = (
    f"SELECT dot, CASE WHEN {LENGTH} <= ?2 THEN value END, ts, past, expires, hash"  # noqa: S608  # constant
    f", stage, {LENGTH}, CASE typeof(value) WHEN 'integer' THEN value END"
    f" FROM version WHERE {ANY_LIVENESS} AND key = ?1 AND {NOT_REPLACED}"
)
ROW_OF_DOT = "SELECT dot, value, ts, past, expires, hash FROM version WHERE dot = ?"
"""The query for an unread value; it also finds a row that is replaced."""


def outline_rows(connection: StoreConnection, key: str) -> list[FoundRow] | None:
    """Return the rows of a key, with ``UnreadValue``; None if it must be read whole."""
    stored: list[FoundRow] = []
    found = list(connection.execute_alone(_OF_KEY, (key, unread.LONG_BYTES)))
    for dot, value, ts, past, expires, hash_, stage, length, reference in found:
        if value is not None:
            stored.append((dot, value, ts, past, expires, hash_, stage))
        elif (start := _start(connection, dot, reference)) and may_stay_unread(start):
            placeholder = UnreadValue(dot, length, start)
            stored.append((dot, placeholder, ts, past, expires, None, stage))
        else:
            return None
    return connection.with_logged(key, stored)


def _start(connection: apsw.Connection, dot: int, reference: int | None) -> bytes:
    """Return the first bytes of a value; empty if it has been erased just now."""
    table, column, row = "version", "value", dot
    if reference is not None:
        table, column, row = "piece", "content", first_piece(connection, reference)
    # In SQL, ``substr`` would load the whole value.
    with (
        suppress(apsw.SQLError),
        connection.blob_open("main", table, column, row, writeable=False) as value,
    ):
        return value.read(KIND_BYTES)
    return b""
