"""
Keep the files of the database small: its log, and free pages.

Invariant: each step is a short slice, because commits wait for it.
"""

from __future__ import annotations

import enum
import sqlite3
import time

from .faults import report_full_disk
from .heap import trim_heap
from .schema import BUSY_MS

CHECKPOINT_BYTES = 16_000_000
"""The log is checkpointed at about this size, which takes 10 to 30 ms if the pages are
scattered over a file of 40 MB.  Small commits change the same pages again and again, so
most of them are copied only once."""
FREE_PAGES = 128
FREE_SHARE = 10
"""While there are commits, free pages are returned to the system only if they are more
than ``FREE_PAGES`` and more than a tenth of the file, because new rows would use them
again.  When the store is idle all are returned."""
GIVEN_BACK_S = 0.004
"""How long a slice that returns free pages may take; commits wait for it."""
GIVEN_BACK_PAGES = 16
"""Pages in the first such slice; later ones adapt to the time that they take."""
PACKED_BYTES_MAX = 8 * 2**20
"""A file up to this size is rewritten when the store is idle and many rows were
removed: the remaining pages may be only a third full.  This takes 60 ms, on a busy
machine 120."""
PACKED_SHARE = 4
"""The file is rewritten if more than a quarter of its rows were removed."""


class Due(enum.IntEnum):
    """Maintenance that the store has to do between commits."""

    NOTHING = 0
    SWEEP = 1
    """Remove rows of dropped stages."""
    CHECKPOINT = 2
    """Copy the log into the database file."""
    GIVE_BACK = 3
    """Return free pages to the system."""
    PACK = 4
    """Rewrite the database file if it is small."""
    CUT = 5
    """Copy the log into the database file and truncate the log."""
    REST = 6
    """Plan the three steps above: the store is idle."""
    MOVE = 7
    """Store the rows of small commits where they belong."""


class FileSpace:
    """The files of one database, and when they need which maintenance."""

    def __init__(self, connection: sqlite3.Connection, *, removed: int) -> None:
        """
        Start after a checkpoint.

        :param connection: the one that writes.
        :param removed: rows that may have been removed since the file was rewritten.
        """
        self._connection = connection
        self._page_bytes = _page_bytes(connection)
        self._pages = 0
        """Pages written to the log since the last checkpoint, estimated."""
        self._free_max: int | None = None
        """Pages are returned until only so many are free; None: none are returned."""
        self._given_back_pages = GIVEN_BACK_PAGES
        self._removed = removed
        """Rows that were removed or became smaller since the file was rewritten."""
        self._pack_wanted = self._cut = False

    def count(self, pages: int, *, removed: int = 0) -> None:
        """
        :param pages: that it writes, estimated.
        :param removed: rows that it removes or makes smaller.
        """
        self._pages += pages
        self._removed += removed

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
        Copy the log into the database file, except for the part that snapshots need.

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
        Plan to return all free space to the system, because the store is idle.

        :param rows: the number of all rows.
        """
        self._free_max = 0
        self._pack_wanted = self._removed * PACKED_SHARE > rows
        self._cut = True

    def give_back(self) -> None:
        """
        Return a slice of the free pages to the system.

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
            # execute() would release the GIL for each page, a script does so once.
            self._connection.executescript(f"PRAGMA incremental_vacuum({pages})")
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
        Rewrite the database file if it is small.

        :raises DiskFull: if the disk is full.
        """
        self._pack_wanted = False
        if self._free_pages()[1] * self._page_bytes <= PACKED_BYTES_MAX:
            with report_full_disk(self._connection):
                self._connection.execute("VACUUM")
            self._removed = 0

    def cut(self) -> None:
        """
        Checkpoint the log and truncate it, unless a snapshot needs it; trim the heap.

        :raises DiskFull: if the disk is full.
        """
        self._cut = False
        with report_full_disk(self._connection):
            self._connection.execute("PRAGMA busy_timeout = 0")
            try:
                self._connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
            finally:
                self._connection.execute(f"PRAGMA busy_timeout = {BUSY_MS}")
        trim_heap()

    def _free_pages(self) -> tuple[int, int]:
        (free,) = self._connection.execute("PRAGMA freelist_count").fetchone()
        (pages,) = self._connection.execute("PRAGMA page_count").fetchone()
        return free, pages


def checkpoint_log(connection: sqlite3.Connection) -> int:
    """
    Copy the log into the database file, except for the part that snapshots need.

    Commits on other connections can go on meanwhile.

    :returns: the size of the log in bytes, copied pages included.
    :raises DiskFull: if the disk is full.
    """
    with report_full_disk(connection):
        checkpoint = connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
        _, pages, _ = checkpoint.fetchone()
    return int(pages) * _page_bytes(connection)


def _page_bytes(connection: sqlite3.Connection) -> int:
    (size,) = connection.execute("PRAGMA page_size").fetchone()
    return int(size)
