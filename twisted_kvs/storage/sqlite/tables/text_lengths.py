"""
Lets ``STRLEN`` answer for a long text without reading it.

A text is stored as a JSON string, so its row says only how long it is with its escapes.
The table ``text_length`` has the length that clients see, by the dot of the row.

The table is only a cache, so it is no part of the store's format.  It is created with
the first long text.  An earlier release ignores it, and stores texts without an entry;
``STRLEN`` loads these.  No entry becomes wrong, because a dot is never used twice.

Rule: R64, bounded transactions.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import apsw
import msgspec

from twisted_kvs.core import unread
from twisted_kvs.core.values import content_length, is_text

from .columns import DOT, VALUE, AllColumns

_TABLE = "text_length"
_STORE = f"""
CREATE TABLE IF NOT EXISTS {_TABLE} (dot INTEGER PRIMARY KEY, length INTEGER NOT NULL);
INSERT OR REPLACE INTO {_TABLE} SELECT value ->> 0, value ->> 1 FROM json_each(?)"""  # noqa: S608  # constant
_READ = f"SELECT length FROM {_TABLE} WHERE dot = ?"  # noqa: S608  # constant


def store_text_lengths(connection: apsw.Connection, rows: Iterable[AllColumns]) -> None:
    """Record the lengths of the long texts among new rows."""
    lengths = []
    for row in rows:
        if len(value := row[VALUE]) > unread.LONG_BYTES and is_text(value):
            # A peer's version may have anything; its reads report the error.
            with suppress(ValueError, msgspec.DecodeError):
                lengths.append((row[DOT], content_length(value)))
    if lengths:
        connection.execute(_STORE, (msgspec.json.encode(lengths).decode(),))


def read_text_length(connection: apsw.Connection, dot: int) -> int | None:
    """Return the length of a row's text, if it is recorded."""
    if not connection.table_exists("main", _TABLE):
        return None
    length: int | None = connection.execute(_READ, (dot,)).get
    return length


def forget_text_lengths(
    connection: apsw.Connection, dots: str, parameters: Any = ()
) -> None:
    """Delete the entries of rows that are erased; ``dots`` is a query."""
    if connection.table_exists("main", _TABLE):
        connection.execute(f"DELETE FROM {_TABLE} WHERE dot IN ({dots})", parameters)  # noqa: S608  # constants
