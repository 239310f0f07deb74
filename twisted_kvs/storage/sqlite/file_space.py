"""
Keep SQLite's files small: checkpoint the write-ahead log, and vacuum free pages.

Invariant: each step is a short slice, because commits wait for it.
"""

from __future__ import annotations

import enum
import time

import apsw

from twisted_kvs.storage.faults import report_full_disk

from .heap import trim_heap
from .schema import BUSY_MS

CHECKPOINT_BYTES = 16_000_000
"""The write-ahead log is checkpointed at about this size, which takes 10 to 30 ms if
the pages are scattered over a file of 40 MB.  Small commits change the same pages again
and again, so most of them are copied only once."""
PIECE_WEIGHT = 8
"""The pieces of large values count this many times towards a checkpoint: each of their
pages must be copied, and 16 MB of them would take 50 ms."""
WAL_BYTES_MAX = 2**30
CAPPED_WAL_BYTES_MIN = 20 * 2**20
"""The lowest limit for the log of a store with a cap; above the log's usual size."""
FREE_PAGES = 128
"""A busy store keeps up to this many free pages for new rows; see ``FREE_SHARE``."""
FREE_SHARE = 10
"""A busy store vacuums free pages only if they are more than one in this many pages of
the file, and more than ``FREE_PAGES``, because new rows would use them again.  An idle
store returns all of them to the file system."""
GIVEN_BACK_S = 0.004
"""Target duration of one incremental vacuum step; commits wait for it."""
GIVEN_BACK_PAGES = 16
"""Pages freed by the first incremental vacuum step; later steps adapt to the time that
they take."""
PACKED_BYTES_MAX = 8 * 2**20
"""A database up to this size is rewritten with ``VACUUM`` when the store is idle and
many rows were removed: the remaining pages may be only a third full.  This takes 60 ms,
on a busy machine 120."""
PACKED_SHARE = 4
"""A small, idle database is rewritten with ``VACUUM`` if more than one in this many of
its rows were removed."""


class Due(enum.IntEnum):
    """Maintenance that the store has to do between commits."""

    NOTHING = 0
    SWEEP = 1
    """Delete the leftover rows of dropped or finished stages."""
    CHECKPOINT = 2
    """Copy the write-ahead log into the database file."""
    GIVE_BACK = 3
    """Return free pages to the file system (incremental vacuum)."""
    PACK = 4
    """Rewrite the database file with ``VACUUM``, if it is small."""
    CUT = 5
    """Copy the write-ahead log into the database file, and truncate the log."""
    REST = 6
    """The store is idle: flush the write buffer, and schedule ``GIVE_BACK``, ``PACK``
    and ``CUT`` as needed."""
    MOVE = 7
    """Move the rows of small commits from the write buffer to the main table."""
    PIECES = 8
    """Delete the pieces of large values that no row refers to."""
    MARKS = 9
    """Continue to renew the marks of keys that have a dead sibling."""


class FileSpace:
    """Decides when one SQLite database needs a checkpoint or a vacuum, and does it."""

    def __init__(self, connection: apsw.Connection, *, removed: int) -> None:
        """
        Start counting with an empty write-ahead log, as after a checkpoint.

        :param connection: the database's writing connection.
        :param removed: rows that may have been removed since the file was rewritten.
        """
        self._connection = connection
        self._page_bytes = _page_bytes(connection)
        self._pages = 0
        """Pages written to the write-ahead log since the last checkpoint, estimated;
        decides when the next checkpoint is due."""
        self._free_max: int | None = None
        """The vacuum in progress ends at this many free pages; None: there is none."""
        self._given_back_pages = GIVEN_BACK_PAGES
        self._removed = removed
        """Rows that were removed or became smaller since the file was rewritten;
        decides whether a ``VACUUM`` is worth it."""
        self._pack_wanted = self._cut = False

    def count(self, pages: int, *, removed: int = 0) -> None:
        """
        Account for a transaction, to know when a checkpoint or vacuum is due.

        :param pages: an estimate of the pages that it writes.
        :param removed: the rows that it removes or makes smaller.
        """
        self._pages += pages
        self._removed += removed

    def count_piece(self, size: int) -> None:
        """
        Count a written or deleted piece of a large value towards the next checkpoint.
        """
        self._pages += PIECE_WEIGHT * size // self._page_bytes

    @property
    def due(self) -> Due:
        if self._pages * self._page_bytes >= CHECKPOINT_BYTES:
            return Due.CHECKPOINT
        if self._free_max is not None:
            return Due.GIVE_BACK
        if self._pack_wanted:
            return Due.PACK
        return Due.CUT if self._cut else Due.NOTHING

    def checkpoint(self) -> int:
        """
        Copy the write-ahead log into the database, except what snapshots still need.

        :returns: the size of the log in bytes, copied pages included.
        :raises DiskFull: if the disk is full.
        """
        self._pages = 0
        log_bytes = checkpoint_log(self._connection)
        free, pages = self._free_pages()
        if free > FREE_PAGES and free * FREE_SHARE > pages and self._free_max is None:
            self._free_max = FREE_PAGES // 2
        return log_bytes

    def rest(self, rows: int) -> None:
        """
        Schedule a vacuum and a truncation of the log, because the store is idle.

        :param rows: the number of all rows.
        """
        self._free_max = 0
        self._pack_wanted = self._removed * PACKED_SHARE > rows
        self._cut = True

    def give_back(self) -> None:
        """
        Return some free pages to the file system: one incremental vacuum step.

        The file shrinks with the next checkpoint.

        :raises DiskFull: if the disk is full.
        """
        wanted, (free, _) = self._free_max, self._free_pages()
        if wanted is None or free <= wanted:
            self._free_max = None
            return
        pages = min(free - wanted, self._given_back_pages)
        began = time.monotonic()
        with report_full_disk(self._connection):
            self._connection.pragma("incremental_vacuum", pages)
        took = time.monotonic() - began
        if took > GIVEN_BACK_S:
            self._given_back_pages = max(1, self._given_back_pages // 2)
        elif took < GIVEN_BACK_S / 2:
            self._given_back_pages += 1 + self._given_back_pages // 4
        self._pages += 2 * pages
        if self._free_pages()[0] >= free:
            # The file cannot shrink: see bring_up_to_date.
            self._free_max = None

    def pack(self) -> None:
        """
        Rewrite the database file with ``VACUUM``, if it is small.

        :raises DiskFull: if the disk is full.
        """
        self._pack_wanted = False
        if self._free_pages()[1] * self._page_bytes <= PACKED_BYTES_MAX:
            with report_full_disk(self._connection):
                self._connection.execute("VACUUM")
            self._removed = 0

    def cut(self) -> None:
        """
        Checkpoint and truncate the write-ahead log, unless a snapshot needs it.

        It also returns the free heap memory of the process to the operating system.

        :raises DiskFull: if the disk is full.
        """
        self._cut = False
        with report_full_disk(self._connection):
            self._connection.set_busy_timeout(0)
            try:
                self._connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
            finally:
                self._connection.set_busy_timeout(BUSY_MS)
        trim_heap()

    def _free_pages(self) -> tuple[int, int]:
        [(free,)] = self._connection.execute("PRAGMA freelist_count")
        [(pages,)] = self._connection.execute("PRAGMA page_count")
        return free, pages


def checkpoint_log(connection: apsw.Connection) -> int:
    """
    Copy the write-ahead log into the database file, except what snapshots still need.

    Commits on other connections can go on meanwhile.

    :returns: the size of the log in bytes, copied pages included.
    :raises DiskFull: if the disk is full.
    """
    with report_full_disk(connection):
        [(_, pages, _)] = connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
    return int(pages) * _page_bytes(connection)


def _page_bytes(connection: apsw.Connection) -> int:
    [(size,)] = connection.execute("PRAGMA page_size")
    return int(size)


def wal_limit(cap: int | None) -> int:
    """Return the limit for the write-ahead log of a store with this cap on its data."""
    share = max(cap // 8, CAPPED_WAL_BYTES_MIN) if cap else WAL_BYTES_MAX
    return min(share, WAL_BYTES_MAX)
