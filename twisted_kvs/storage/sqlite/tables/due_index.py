"""
An index that finds the hashes with expired fields, without a read of every hash.

A hash whose fields have TTLs, or a page of such a large hash, ends with its
``History.due``: when it next needs a write.  The index is sorted by these last bytes.
A value in pieces has them outside its row, so it is indexed as ``UNKNOWN``.  Earlier
releases keep the index up to date, and never add to it.

Rule: R63, TTLs of fields.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import apsw

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.crdt.contents import FIELD_TTLS_PREFIX
from twisted_kvs.core.crdt.state import DUE_BYTES
from twisted_kvs.core.keys.rows import INTERNAL_VALUE
from twisted_kvs.storage.api import Cursor

from .memtable import select_stored
from .pieces import FIELD_TTLS_BIT

UNKNOWN = b"\xff"
SLICE_VERSIONS = 20
"""The primary writes a slice in one commit, for which its clients wait."""
_IS_IN_PIECES = "typeof(value) = 'integer'"
_DUE = (
    f"CASE WHEN {_IS_IN_PIECES} THEN x'{UNKNOWN.hex()}'"
    f" ELSE substr(value, -{DUE_BYTES}) END"
)
_HAS_FIELD_TTLS = (
    f"CASE WHEN {_IS_IN_PIECES} THEN value & {FIELD_TTLS_BIT}"
    f" ELSE substr(value, 1, 2) = x'{FIELD_TTLS_PREFIX.hex()}'"
    f" OR substr(value, 1, 3) = x'{(INTERNAL_VALUE + FIELD_TTLS_PREFIX).hex()}' END"
)
DUE_INDEX = (
    f"CREATE INDEX IF NOT EXISTS version_due ON version ({_DUE})"
    f" WHERE {_HAS_FIELD_TTLS}"
)
_EXISTS = "SELECT 1 FROM sqlite_master WHERE name = 'version_due'"
_COLUMNS = f"{_DUE} AS due, dot, key, ts"
# With (due, dot) > (?, ?), SQLite would pass over all that are due together.
_DUE_TOGETHER = (
    select_stored(_COLUMNS, f"{_HAS_FIELD_TTLS} AND due = ?1 AND dot > ?2")
    + f" ORDER BY dot LIMIT {SLICE_VERSIONS}"
)
_DUE_LATER = (
    select_stored(_COLUMNS, f"{_HAS_FIELD_TTLS} AND due > ?1 AND due <= ?2")
    + f" ORDER BY due, dot LIMIT {SLICE_VERSIONS}"
)


class DueVersion(NamedTuple):
    """An entry of the index; its version may be invisible."""

    due: bytes
    cursor: Cursor
    key: str
    ts: int
    dot: Dot


def read_due(
    connection: apsw.Connection,
    named: Callable[[int], Dot],
    after: tuple[bytes, Cursor],
    last: bytes,
) -> list[DueVersion]:
    """
    Return the next slice of entries after ``after`` that are due by ``last``.

    :param named: returns the dot that a row's number stands for.
    """
    if not connection.execute(_EXISTS).fetchall():
        return []  # The disk was full when the store was opened.
    rows = list(connection.execute(_DUE_TOGETHER, after))
    rows = rows or list(connection.execute(_DUE_LATER, (after[0], last)))
    return [DueVersion(due, at, key, ts, named(at)) for due, at, key, ts in rows]
