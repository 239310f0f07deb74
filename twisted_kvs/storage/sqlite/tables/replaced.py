"""
Erases the long values that commits have removed, a few in each transaction.

A client sends ``DEL`` for 1,000 values of 2 MiB.  SQLite overwrites what it deletes,
and keeps the old pages in memory until its statement ends.  So one ``DELETE`` of these
rows would write 2 GB and take as much memory.  The node would be killed, or its peers
would take its disk for stalled.  The commit cannot be split, because ``DEL`` is atomic.

So a commit only notes the primary keys (dots) of such rows in the table ``replaced``.
The rows stay in ``version``, where no query finds them any more.  Later transactions
erase them, about 2 MiB each.  ``CommitWriter`` removes all long values in this way: for
a write, eviction, compaction, the merge of a delta, or the flush of a log that an
earlier process has left.

Invariant: a row whose dot is in ``replaced`` is not stored.  Each query of ``version``
has the condition ``NOT_REPLACED``, unless such a row cannot change its result.

``tests.storage.sqlite.test_replaced`` plays the case.

Rule: R64, bounded transactions.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing

import apsw
import msgspec

from twisted_kvs.core import unread

from .pieces import LENGTH

NOT_REPLACED = "dot NOT IN replaced"
_LISTED = "dot IN (SELECT value FROM json_each(:dots))"
_ERASE_SHORT = f"DELETE FROM version WHERE {_LISTED} AND {LENGTH} <= :long"  # noqa: S608  # constant
_NOTE = f"INSERT OR IGNORE INTO replaced SELECT dot FROM version WHERE {_LISTED}"  # noqa: S608  # constant
_ERASE = f"DELETE FROM version WHERE {_LISTED}; DELETE FROM replaced WHERE {_LISTED}"  # noqa: S608  # constant
# Release 0.7.0 has also noted dots that have no row.
_SIZES = """SELECT dot, ifnull(length(value), 0)
FROM replaced LEFT JOIN version USING (dot) ORDER BY dot LIMIT 1000"""


class ReplacedRows:
    """Removes rows of ``version``, in its caller's transactions."""

    def __init__(
        self, connection: apsw.Connection, count: Callable[[int], None]
    ) -> None:
        """:param count: gets the bytes of the long values that are erased."""
        self._execute, self._count_bytes = connection.execute, count
        self._changes = connection.changes
        self._are_held = False
        """Whether no row may be erased, because the replica may still read the values
        that the last commit has removed."""
        self.look()

    def look(self) -> None:
        """Find out whether rows wait to be erased; call it after each transaction."""
        self._any = bool(self._execute("SELECT 1 FROM replaced LIMIT 1").fetchall())

    def hold(self) -> None:
        """Erase no row until ``release``: the replica may still read their values."""
        self._are_held = True

    def release(self) -> None:
        self._are_held = False

    @property
    def can_erase(self) -> bool:
        return self._any and not self._are_held

    def remove(self, dots: Sequence[int]) -> None:
        """
        Remove the rows of these dots: erase short ones now, and note long ones for
        later.
        """
        if not dots:
            return
        listed = _json(dots)
        self._execute(_ERASE_SHORT, {"dots": listed, "long": unread.LONG_BYTES})
        if self._changes() < len(dots):
            self._execute(_NOTE, {"dots": listed})
            self._any |= bool(self._changes())

    def erase(self, size: int) -> None:
        """Erase rows until their values have ``size`` bytes, or none is left."""
        if not self.can_erase:
            return
        dots, erased = [], 0
        with closing(self._execute(_SIZES)) as rows:
            for dot, length in rows:
                dots.append(dot)
                if (erased := erased + length) >= size:
                    break
        self._execute(_ERASE, {"dots": _json(dots)})
        self._count_bytes(erased)

    def make_way(self, dots: Sequence[int]) -> None:
        """Erase the rows of dots that are about to be inserted again."""
        if self._any and dots:
            self._execute(_ERASE, {"dots": _json(dots)})


def _json(dots: Sequence[int]) -> str:
    return msgspec.json.encode(dots).decode()
