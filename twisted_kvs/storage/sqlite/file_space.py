"""
Keep SQLite's files small: checkpoint the write-ahead log, and vacuum free pages.

Invariant: each step is a short slice, because commits wait for it.
"""

from __future__ import annotations

import enum
import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import apsw

from twisted_kvs.core.errors import DiskFull
from twisted_kvs.storage.faults import is_damage, report_full_disk

from .heap import trim_heap
from .tables.schema import BUSY_MS, connect

CHECKPOINT_BYTES = 16_000_000
"""The write-ahead log is checkpointed at about this size, which takes 10 to 30 ms if
the pages are scattered over a file of 40 MB.  Small commits change the same pages again
and again, so most of them are copied only once."""
PADDING_BYTES = 2**20
"""A log of this size grows by as many zeros at once, for about 60 small commits.  Their
syncs are faster, because the file system need not record a new size and new blocks."""
PADDING_COMMITS = 4
"""One in so many commits looks whether the zeros are used up."""
PIECE_WEIGHT = 8
"""The pieces of large values count this many times towards a checkpoint: each of their
pages must be copied, and 16 MB of them would take 50 ms."""
CUT_BUSY_MS = 20
"""How long a truncation of the log waits for readers: the node's own are short."""
_PAGES_MAX = 2**32 - 2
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


class MaintenanceTask(enum.IntEnum):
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
    ERASE = 10
    """Remove deleted values from the files of a busy store: flush the write buffer,
    and schedule ``PIECES`` and ``CUT``."""


class FileSpace:
    """Decides when one SQLite database needs a checkpoint or a vacuum, and does it."""

    def __init__(self, connection: apsw.Connection, *, removed: int) -> None:
        """
        Start counting with an empty write-ahead log, as after a checkpoint.

        :param connection: the database's writing connection.
        :param removed: rows that may have been removed since the file was rewritten.
        """
        self._connection = connection
        self._page_bytes: int = connection.pragma("page_size")
        self._pages = 0
        """Pages written to the write-ahead log since the last checkpoint, estimated;
        decides when the next checkpoint is due."""
        self._free_max: int | None = None
        """The vacuum in progress ends at this many free pages; None: there is none."""
        self._given_back_pages = GIVEN_BACK_PAGES
        self._removed = removed
        """Rows that were removed or became smaller since the file was rewritten;
        decides whether a ``VACUUM`` is worth it."""
        self._pack_wanted = self._cut = self._has_rested = False
        self._checkpointed = 0
        """The pages written before the last checkpoint, estimated."""
        self._copied = -1
        self.held_since: float | None = None
        """Since when a reader has kept the log from being reused; None if none does."""
        self.is_sparing = False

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
    def written(self) -> int:
        """The bytes written to the write-ahead log since the start, estimated."""
        return (self._checkpointed + self._pages) * self._page_bytes

    def usage(self) -> tuple[int, int]:
        """Return the bytes of the database's pages: those in use, and the free ones."""
        free, pages = self._free_pages()
        return (pages - free) * self._page_bytes, free * self._page_bytes

    def set_sparing(self, is_sparing: bool) -> None:
        """
        Begin or end to keep transactions small, for a full disk.

        Commits then bypass the write buffer, whose flush might not fit.  SQLite does
        not overwrite the pages that it frees, which takes as much room in the log.  So
        deleted values stay in the file until ``rest`` has vacuumed these pages.
        """
        if is_sparing != self.is_sparing:
            self.is_sparing = is_sparing
            self._connection.pragma("secure_delete", "FAST" if is_sparing else "ON")

    @contextmanager
    def growing_by(self, size: int) -> Iterator[None]:
        """Let transactions find the disk full if the database grows by more bytes."""
        pages = self._free_pages()[1] + size // self._page_bytes
        self._connection.execute(f"PRAGMA max_page_count = {pages}").fetchall()
        try:
            yield
        finally:
            self._connection.execute(f"PRAGMA max_page_count = {_PAGES_MAX}").fetchall()

    @property
    def due(self) -> MaintenanceTask:
        if self._pages * self._page_bytes >= CHECKPOINT_BYTES:
            return MaintenanceTask.CHECKPOINT
        # While a reader holds the log, a vacuum would only make it longer.
        if self._free_max is not None and not self.held_since:
            return MaintenanceTask.GIVE_BACK
        if self._pack_wanted and not self.held_since:
            return MaintenanceTask.PACK
        return MaintenanceTask.CUT if self._cut else MaintenanceTask.NOTHING

    def checkpoint(self) -> int:
        """
        Copy the write-ahead log into the database, except what snapshots still need.

        :returns: the size of the log in bytes, copied pages included.
        :raises DiskFull: if the disk is full.
        """
        self._checkpointed, self._pages = self._checkpointed + self._pages, 0
        logged, copied = checkpoint_log(self._connection)
        if logged >= 0:
            self._note_held(self._copied == copied < logged)
            self._copied = copied
        free, pages = self._free_pages()
        if free > FREE_PAGES and free * FREE_SHARE > pages and self._free_max is None:
            self._free_max = FREE_PAGES // 2
        return logged * self._page_bytes

    def _note_held(self, is_held: bool) -> None:
        self.held_since = (self.held_since or time.monotonic()) if is_held else None

    def erase(self) -> None:
        """Schedule a checkpoint, which commits do not wait for, and a truncation."""
        self._pages = max(self._pages, CHECKPOINT_BYTES // self._page_bytes + 1)
        self._cut = True

    def rest(self, rows: int) -> None:
        """
        Schedule a vacuum and a truncation of the log, because the store is idle.

        :param rows: the number of all rows.
        """
        self._free_max = 0
        self._pack_wanted = self._removed * PACKED_SHARE > rows
        self._cut = self._has_rested = True

    def give_back(self) -> None:
        """
        Return some free pages to the file system: one incremental vacuum step.

        The file shrinks with the next checkpoint.

        :raises DiskFull: if the disk is full.
        """
        wanted, (free, _) = self._free_max, self._free_pages()
        if wanted is None or free <= wanted:
            self._cut |= wanted == 0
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
        End a clean-up with ``truncate_wal``; after ``rest``, also return free heap
        memory.

        :raises DiskFull: if the disk is full.
        """
        self._cut = False
        self.truncate_wal()
        if self._has_rested:
            self._has_rested = False
            trim_heap()

    def truncate_wal(self) -> None:
        """
        Checkpoint and truncate the write-ahead log, unless a reader needs it.

        :raises DiskFull: if the disk is full.
        """
        connection = self._connection
        with report_full_disk(connection):
            connection.set_busy_timeout(CUT_BUSY_MS)
            try:
                [(busy, _, _)] = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            finally:
                connection.set_busy_timeout(BUSY_MS)
        self._note_held(bool(busy))
        if not busy:
            self._checkpointed, self._pages = self._checkpointed + self._pages, 0

    def _free_pages(self) -> tuple[int, int]:
        [(free,)] = self._connection.execute("PRAGMA freelist_count")
        [(pages,)] = self._connection.execute("PRAGMA page_count")
        return free, pages


def checkpoint_log(connection: apsw.Connection) -> tuple[int, int]:
    """
    Copy the write-ahead log into the database file, except what snapshots still need.

    Commits on other connections can go on meanwhile.

    :returns: the pages in the log, and how many of them are copied; both -1 while
        another checkpoint runs.
    :raises DiskFull: if the disk is full.
    """
    with report_full_disk(connection):
        [(_, logged, copied)] = connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
    return logged, copied


def checkpoint_beside(path: Path) -> None:
    """Checkpoint the log on a connection of its own, while commits go on."""
    try:
        connection = connect(path)
    except apsw.Error as error:
        if path.exists() and not is_damage(error):
            return  # The process may be out of files; the writing thread needs none.
        raise
    # On a full disk the writing thread tries again, with the reserve.
    with closing(connection), suppress(DiskFull):
        checkpoint_log(connection)


def pad_log(log: Path, padded: int) -> int:
    """
    Append zeros to a write-ahead log that commits have extended; return its size.

    For SQLite the log ends at the zeros.  To keep an old log instead would also keep
    deleted values.  SQLite has no lock on this file, which closing it would release.

    :param padded: the result of the last call.
    """
    # The next commit reports what is wrong.
    with suppress(OSError):
        size = file_bytes(log)
        if size != padded and PADDING_BYTES <= size <= CHECKPOINT_BYTES - PADDING_BYTES:
            with open(os.open(log, os.O_WRONLY | os.O_APPEND), "ab", 0) as file:
                size += file.write(bytes(PADDING_BYTES))
        padded = size
    return padded


def file_bytes(path: Path) -> int:
    """Return the size of a file; 0 if it does not exist."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def wal_limit(cap: int | None) -> int:
    """Return the limit for the write-ahead log of a store with this cap on its data."""
    share = max(cap // 8, CAPPED_WAL_BYTES_MIN) if cap else WAL_BYTES_MAX
    return min(share, WAL_BYTES_MAX)
