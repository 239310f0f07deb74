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

The replica may still load such a value: reads show it until the commit is published.
So the rows that a commit removes are *held*, and not erased, until its callbacks have
run.  The snapshot of a long step holds the rows that it shows in the same way.

Invariant: a row whose dot is in ``replaced`` is not stored.  Each query of ``version``
has the condition ``NOT_REPLACED``, unless such a row cannot change its result.

``tests.slow.storage.sqlite.test_replaced`` plays the case.

Rule: R64, bounded transactions.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from contextlib import closing

import apsw
import msgspec

from twisted_kvs.core import unread

from .pieces import LENGTH
from .text_lengths import forget_text_lengths

NOT_REPLACED = "dot NOT IN replaced"
DUE_BYTES = 2 * 2**20
"""Rows with fewer bytes wait for the next transaction, instead of getting their own."""
_EACH = "SELECT value FROM json_each(:dots)"
_LISTED = f"dot IN ({_EACH})"
_IS_SHORT = "typeof(value) != 'integer' AND length(value) <= :long"
_ERASE_SHORT = f"DELETE FROM version WHERE {_LISTED} AND {_IS_SHORT}"  # noqa: S608  # constant
_NOTE = (
    f"INSERT OR IGNORE INTO replaced SELECT dot FROM version WHERE {_LISTED}"  # noqa: S608  # constant
    " RETURNING dot"
)
_ERASE = f"DELETE FROM version WHERE {_LISTED}; DELETE FROM replaced WHERE {_LISTED}"  # noqa: S608  # constant
_ROWS_AT_ONCE = 1000
# Release 0.7.0 has also noted dots that have no row.
_SIZES = f"""SELECT dot, ifnull(length(value), 0), ifnull({LENGTH}, 0)
FROM replaced LEFT JOIN version USING (dot) ORDER BY dot"""  # noqa: S608  # constant


class ReplacedRows:
    """Removes rows of ``version``, in its caller's transactions."""

    def __init__(
        self,
        connection: apsw.Connection,
        count: Callable[[int], None],
        is_urgent: Callable[[], bool] = lambda: True,
    ) -> None:
        """
        :param count: gets the bytes of the long values that are erased.
        :param is_urgent: returns whether even a few bytes must be freed at once.
        """
        self._connection, self._execute = connection, connection.execute
        self._count_bytes, self._is_urgent = count, is_urgent
        self._held: dict[Hashable, set[int]] = {}
        """The held dots, by snapshot or commit number.  Two threads change this."""
        self._holding = set[int]()
        self._erases_all = False
        self.look()

    def look(self) -> None:
        """Find out how much waits to be erased; call it after each transaction."""
        count = size = 0
        with closing(self._execute(_SIZES)) as rows:
            for _, _, length in rows:
                count, size = count + 1, size + length
                if size >= DUE_BYTES or count == _ROWS_AT_ONCE:
                    break
        self._any = bool(count)
        self._are_many = size >= DUE_BYTES or count == _ROWS_AT_ONCE
        self._erases_all &= self._any

    def begin_commit(self, commit: int) -> None:
        """Let ``hold`` keep rows for a commit, until its ``release``."""
        self._holding = self._held[commit] = set()

    def hold(self, dots: Sequence[int]) -> None:
        """Keep the rows that the current commit removes, if they are long."""
        self._holding.update(dots)

    def hold_for(self, holder: Hashable, dot: int) -> None:
        """Keep a row that is stored or held; the reading thread calls this."""
        self._held.setdefault(holder, set()).add(dot)

    def release(self, holder: Hashable) -> bool:
        """Allow the rows of a holder to be erased; return whether it had any."""
        return bool(self._held.pop(holder, None))

    def erase_all_soon(self) -> None:
        """Let rows be due until none is left, however few they are."""
        self._erases_all = True

    @property
    def is_due(self) -> bool:
        """Whether rows should be erased now, in a transaction of their own."""
        return (
            self._any
            and (self._are_many or self._erases_all or self._is_urgent())
            and not any(list(self._held.values()))
        )

    def remove(self, dots: Sequence[int], *, holds: bool = False) -> None:
        """
        Remove the rows of these dots: erase short ones now, and note long ones for
        later.

        :param holds: whether it is the current commit that removes them.
        """
        if not dots:
            return
        listed = _json(dots)
        self._execute(_ERASE_SHORT, {"dots": listed, "long": unread.LONG_BYTES})
        if self._connection.changes() < len(dots):
            noted = [dot for (dot,) in self._execute(_NOTE, {"dots": listed})]
            self._any |= bool(noted)
            self.hold(noted if holds else ())

    def erase(self, size: int) -> None:
        """Erase rows until their values have ``size`` bytes, or none is left."""
        if not self._any:
            return
        dots, erased, held = list[int](), 0, list(self._held.values())
        with closing(self._execute(_SIZES)) as rows:
            for dot, length, _ in rows:
                if not any(dot in of_holder for of_holder in held):
                    dots.append(dot)
                    erased += length
                    if erased >= size or len(dots) == _ROWS_AT_ONCE:
                        break
            else:
                self._erases_all = False
        if dots:
            listed = {"dots": _json(dots)}
            self._execute(_ERASE, listed)
            forget_text_lengths(self._connection, _EACH, listed)
            self._count_bytes(erased)

    def make_way(self, dots: Sequence[int]) -> None:
        """Erase the rows of dots that are about to be inserted again."""
        if self._any and dots:
            self._execute(_ERASE, {"dots": _json(dots)})


def _json(dots: Sequence[int]) -> str:
    return msgspec.json.encode(dots).decode()
