"""
A write buffer inside the database, which saves page writes for small commits.

Each row of the main table ``version`` and each entry of its indexes is on a page of its
own among many.  So a commit of 25 versions that replace others would write 80 pages.
Instead it adds its rows to the table ``fresh``, and the dots (primary keys) of the rows
that it removes to ``replaced``; both are a few pages.  Later one transaction moves many
rows to ``version``, where they share pages.

Commits wait for such a move, so it must be short.  The few removals of one move
would each change a page of their own.  So a backlog of them stays, and each move
takes the next ones in the order of the table.

Invariant: the stored versions are the rows of ``version`` and ``fresh`` whose dots are
not in ``replaced``.  No dot is in both.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest

import apsw

from twisted_kvs.storage.api import END

from .columns import AllColumns

FRESH_MAX = 1000
"""A move is due when commits have added this many rows to ``fresh`` and ``replaced``.
In a small store it takes about 6 ms."""
BACKLOG_MAX = 1500
"""How many removals a move leaves in ``replaced``."""
LARGE_STORE_ROWS = 50_000
"""From this many rows on, a store keeps no backlog.  There its rows would share no
pages, but a removal shares one of the key index with the row that replaces it."""
BYTES_OF_ROW = 1024
"""In the write buffer, this many bytes of a value count as one more row, which limits
the bytes of a flush."""
SMALL_ROWS = 300
"""A commit uses the write buffer only if it inserts, and removes, at most this many
rows."""
SMALL_BYTES = 64 * 1024
"""A commit uses the write buffer only if its values have at most this many bytes."""

TABLES = (
    """CREATE TABLE IF NOT EXISTS fresh (
    dot INTEGER PRIMARY KEY,
    key TEXT NOT NULL,
    value BLOB NOT NULL,
    ts INTEGER NOT NULL,
    past BLOB,
    stage INTEGER NOT NULL,  -- always 0
    hash INTEGER NOT NULL,
    expires INTEGER NOT NULL,
    key_hash INTEGER NOT NULL
)""",
    "CREATE INDEX IF NOT EXISTS fresh_key ON fresh (key)",
    "CREATE TABLE IF NOT EXISTS replaced (dot INTEGER PRIMARY KEY)",
)
"""The SQL that creates the tables of the write buffer.  A store of format 3 may have
them already, empty."""
_MOVE = """
DELETE FROM version WHERE dot IN (SELECT dot FROM replaced WHERE {span});
INSERT INTO version SELECT * FROM fresh WHERE dot NOT IN replaced ORDER BY dot;
DELETE FROM fresh;
DELETE FROM replaced WHERE {span}"""
_LAST_TAKEN = """SELECT dot FROM replaced WHERE dot > ? ORDER BY dot
LIMIT 1 OFFSET (SELECT count(*) FROM replaced) - ?"""
# All changes of a small commit are one statement, and so one transaction.  Python's
# lock is released while it runs.  After each of several statements, the commit would
# wait until the busy event loop gives the lock back.
_ACCEPT = """
CREATE TEMP VIEW arrival AS SELECT *, 0 AS removed, x'' AS record FROM main.fresh;
CREATE TEMP TRIGGER accept INSTEAD OF INSERT ON arrival BEGIN
    INSERT INTO replaced SELECT NEW.removed WHERE NEW.removed != 0;
    INSERT INTO fresh SELECT NEW.dot, NEW.key, NEW.value, NEW.ts, NEW.past, NEW.stage,
        NEW.hash, NEW.expires, NEW.key_hash WHERE NEW.dot != 0;
    INSERT OR REPLACE INTO meta
        SELECT 'record', NEW.record WHERE NEW.record != 0;
END;
"""
# An empty row has zeros, since no dot is 0.
_NO_ROW = (0,) * 9
ARRIVAL_COLUMNS = len(_NO_ROW) + 2
_ARRIVAL = f"({', '.join('?' * ARRIVAL_COLUMNS)})"
_STEP = 8
"""The INSERT of a larger commit is padded with empty rows to a multiple of this, so
that there are few lengths, and apsw keeps a prepared statement for each."""


def select_stored(columns: str, where: str) -> str:
    """
    Return an SQL query for stored versions, from the main table and the write buffer.

    ``ORDER BY`` and ``LIMIT`` may follow.

    :param where: a condition with numbered parameters, because it is there twice.
    """
    return " UNION ALL ".join(
        f"SELECT {columns} FROM {table} WHERE {where} AND dot NOT IN replaced"  # noqa: S608  # constants
        for table in ("version", "fresh")
    )


def count_waiting(connection: apsw.Connection) -> int:
    """
    Return the number of rows in the write buffer; a large value counts as several.
    """
    [(rows,)] = connection.execute(
        "SELECT count(*) + total(length(value) / ?) + (SELECT count(*) FROM replaced)"
        " FROM fresh",
        (BYTES_OF_ROW,),
    )
    return int(rows)


def prepare_arrivals(connection: apsw.Connection) -> None:
    """Create the temporary view and trigger through which ``store_small`` writes."""
    connection.execute(_ACCEPT)


def store_small(
    connection: apsw.Connection,
    rows: Sequence[AllColumns],
    removed: Sequence[int],
    record: bytes,
) -> int:
    """
    Write a small commit to the write buffer with one SQL statement.

    :param rows: the versions to add.
    :param removed: the dots of stored versions to remove.
    :returns: by how much ``count_waiting`` has grown.
    """
    values: list[object] = []
    for row, dot in zip_longest(rows, removed or [0]):
        values += row or _NO_ROW
        values += dot or 0, 0
    # The record gets no row of its own: for several, SQLite makes a temporary table.
    values[-1] = record
    count = len(values) // ARRIVAL_COLUMNS
    if count > 2 * _STEP:
        missing = -count % _STEP
        values += (0,) * (missing * ARRIVAL_COLUMNS)
        count += missing
    places = ", ".join([_ARRIVAL] * count)
    connection.execute(f"INSERT INTO arrival VALUES {places}", values)  # noqa: S608  # constants
    return len(removed) + sum([1 + len(row[2]) // BYTES_OF_ROW for row in rows])


def is_move_due(added: int) -> bool:
    """Whether a move is due, now that the write buffer has ``added`` more rows."""
    return added >= FRESH_MAX


def move_fresh(connection: apsw.Connection) -> None:
    """Flush the write buffer: apply its rows and removals to the table ``version``."""
    connection.execute(_MOVE.format(span="1"))


def move_some(connection: apsw.Connection, after: int, *, stored: int) -> int:
    """
    Begin a transaction, and flush the write buffer except for its backlog.

    :param after: 0, or what the last call has returned.
    :param stored: the number of all rows.
    """
    found = None
    if stored < LARGE_STORE_ROWS:
        found = connection.execute(_LAST_TAKEN, (after, BACKLOG_MAX)).fetchone()
    move = _MOVE.format(span="dot > :after AND dot <= :last")
    span = {"after": after, "last": found[0] if found else END}
    connection.execute(f"BEGIN IMMEDIATE; {move}", span)
    return found[0] if found else 0
