"""
Reads the rows of a key without its long values (``core/unread.py``).

Rule: R64, bounded transactions.
"""

from __future__ import annotations

from contextlib import suppress

import apsw

from twisted_kvs.core import unread
from twisted_kvs.core.unread import UnreadValue
from twisted_kvs.core.values import CRDT
from twisted_kvs.storage.sqlite.tables.liveness import ANY_LIVENESS
from twisted_kvs.storage.sqlite.tables.memtable import StoreConnection
from twisted_kvs.storage.sqlite.tables.pieces import IS_PLAIN_REFERENCE, LENGTH
from twisted_kvs.storage.sqlite.tables.replaced import NOT_REPLACED

from .lookups import FoundRow

_OF_KEY = (
    f"SELECT dot, CASE WHEN {LENGTH} <= ?2 THEN value END, ts, past, expires, hash"  # noqa: S608  # constant
    f", stage, {LENGTH}, typeof(value) = 'integer', {IS_PLAIN_REFERENCE}"
    f" FROM version WHERE {ANY_LIVENESS} AND key = ?1 AND {NOT_REPLACED}"
)
ROW_OF_DOT = "SELECT dot, value, ts, past, expires, hash FROM version WHERE dot = ?"
"""The query for an unread value; it also finds a row that is replaced."""


def outline_rows(connection: StoreConnection, key: str) -> list[FoundRow] | None:
    """Return the rows of a key, with ``UnreadValue``; None if it has a long CRDT."""
    stored: list[FoundRow] = []
    found = list(connection.execute_alone(_OF_KEY, (key, unread.LONG_BYTES)))
    for dot, value, ts, past, expires, hash_, stage, length, *pieces in found:
        if value is None:
            is_in_pieces, is_plain_in_pieces = pieces
            if not (is_plain_in_pieces if is_in_pieces else _is_plain(connection, dot)):
                return None
            value, hash_ = UnreadValue(dot, length), None
        stored.append((dot, value, ts, past, expires, hash_, stage))
    return connection.with_logged(key, stored)


def _is_plain(connection: apsw.Connection, dot: int) -> bool:
    # In SQL, ``substr`` would load the whole value.
    with (
        suppress(apsw.SQLError),  # The store's thread has erased the row just now.
        connection.blob_open("main", "version", "value", dot, writeable=False) as value,
    ):
        return value.read(len(CRDT)) != CRDT
    return False
