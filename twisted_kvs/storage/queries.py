"""The SQL queries by which a store finds versions: by key, by dot and by expiry."""

from __future__ import annotations

from typing import TypeAlias

from twisted_kvs.core.values import UNREAD

from .fresh import select_stored

CHANGED = (
    select_stored("dot, key, stage", "dot > ?1 AND dot <= ?2")  # noqa: S608  # constant
    + " UNION ALL SELECT dot, key, 0 FROM gone WHERE dot > ?1 AND dot <= ?2"
    " ORDER BY dot LIMIT ?3"
)
_EXPIRY = "expires, dot, key"
# With (expires, dot) < (?, ?), SQLite would pass over all that expire together.
EXPIRING = (
    select_stored(_EXPIRY, "expires != 0 AND expires = ?1 AND dot < ?2")
    + " UNION ALL "
    + select_stored(_EXPIRY, "expires != 0 AND expires < ?1")
    + " ORDER BY expires DESC, dot DESC LIMIT ?3"
)
FoundRow: TypeAlias = tuple[int, bytes, int, bytes | None, int, int | None, int]
_COLUMNS = "dot, value, ts, past, expires, hash, stage"
OF_KEY = select_stored(_COLUMNS, "key = ?1")
SMALL_VALUE_BYTES = 8192
OF_KEYS = (select_stored(f"{_COLUMNS}, key", "key IN (%s)") + " ORDER BY key").replace(
    " value,", f" CASE WHEN length(value) <= {SMALL_VALUE_BYTES} THEN value END,"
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
