"""The SQL by which a store finds versions by key, dot or expiry, and changes them."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from itertools import chain
from typing import TypeAlias

from twisted_kvs.core.values import UNREAD

from .fresh import select_stored
from .pieces import LENGTH

CHANGED = (
    select_stored("dot, key, stage", "dot > ?1 AND dot <= ?2")  # noqa: S608  # constant
    + " UNION ALL SELECT dot, key, 0 FROM gone WHERE dot > ?1 AND dot <= ?2"
    " ORDER BY dot LIMIT ?3"
)
_EXPIRY = f"expires, dot, key, {LENGTH}"
# With (expires, dot) < (?, ?), SQLite would pass over all that expire together.
EXPIRING = (
    select_stored(_EXPIRY, "expires != 0 AND expires = ?1 AND dot < ?2")
    + " UNION ALL "
    + select_stored(_EXPIRY, "expires != 0 AND expires < ?1")
    + " ORDER BY expires DESC, dot DESC LIMIT ?3"
)
FoundRow: TypeAlias = tuple[int, bytes | int, int, bytes | None, int, int | None, int]
_COLUMNS = "dot, value, ts, past, expires, hash, stage"
OF_KEY = select_stored(_COLUMNS, "key = ?1")
SMALL_VALUE_BYTES = 8192
OF_KEYS = (select_stored(f"{_COLUMNS}, key", "key IN (%s)") + " ORDER BY key").replace(
    " value,", f" CASE WHEN {LENGTH} <= {SMALL_VALUE_BYTES} THEN value END,"
)
KEYS_AT_ONCE = 500
"""Keys per query of a multi-key read: old versions of SQLite allow 999 parameters."""
KEYS = (
    "SELECT key FROM version WHERE key >= ?1"
    " UNION SELECT key FROM fresh WHERE key >= ?1 ORDER BY key LIMIT ?2"
)
FROM_KEY = select_stored(f"{_COLUMNS}, key", "key >= ?1") + " ORDER BY key"
# SQLite finds the length of a value without reading it.
WITHOUT_VALUES = FROM_KEY.replace(
    " value,", f" CASE length(value) WHEN 0 THEN x'' ELSE x'{UNREAD.hex()}' END,"
).replace(" hash,", " NULL,")

# For commits.
STAGED = "FROM version INDEXED BY version_stage WHERE stage = ? AND stage != 0"
SLICE = f"SELECT dot {STAGED} ORDER BY dot LIMIT ?"
SIZES = f"SELECT dot, length(value) {STAGED} ORDER BY dot LIMIT ?"
DELETE_SLICE = f"DELETE FROM version WHERE dot IN ({SLICE})"  # noqa: S608  # constant
SETTLE = (
    "UPDATE version INDEXED BY version_stage SET stage = 0"
    " WHERE stage = ? AND stage != 0 AND dot <= ?"
)
OF_STAGES = (
    "SELECT dot, stage, hash, key, past FROM version INDEXED BY version_key"
    " WHERE stage IN"
)
DOTS = (
    "SELECT json_group_array(dot) FROM"
    " (SELECT dot FROM version WHERE dot > ? AND dot <= ? ORDER BY dot LIMIT ?)"
)
PRESENT = (
    "SELECT json_group_array(json_array(dot, stage, hash, key, size, expires)) FROM ("  # noqa: S608  # constant
    + select_stored(
        f"dot, stage, hash, key, {LENGTH} AS size, expires",
        "dot IN (SELECT value FROM json_each(?1))",
    )
    + ")"
)
"""The query that finds the stored rows for a list of dots.  Like ``DOTS`` it returns
one row of JSON, because SQLite releases the GIL for each row."""
KEYS_OF = "SELECT key FROM version WHERE dot IN (SELECT value FROM json_each(?))"
DELETE_DOTS = "DELETE FROM version WHERE dot IN (SELECT value FROM json_each(?))"
INSERT = "INSERT INTO version VALUES "
BURY = "INSERT OR REPLACE INTO gone VALUES "


def insert_rows(
    connection: sqlite3.Connection,
    statement: str,
    rows: Sequence[tuple[object, ...]],
    at_once: int,
) -> None:
    """Run ``INSERT`` or ``BURY`` for rows, at most ``at_once`` in each statement."""
    for done in range(0, len(rows), at_once):
        chunk = rows[done : done + at_once]
        places = [f"({', '.join('?' * len(chunk[0]))})"] * len(chunk)
        connection.execute(statement + ", ".join(places), list(chain(*chunk)))
