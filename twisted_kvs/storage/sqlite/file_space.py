"""
Keep SQLite's files small: checkpoint the write-ahead log (WAL), and vacuum free pages.

A client deletes 1,200 values of 2 MB.  SQLite puts their 600,000 pages on its free
list.  A vacuum shortens the file page by page, and searches that list for each page: a
millisecond each, and a quarter of an hour in all.  Larger slices do not help.  SQLite
omits the search only if ``auto_vacuum = FULL`` returns all free pages in one
transaction, which has no limit.

So the free list stays short.  A transaction that makes it longer than
``SHORT_LIST_PAGES`` vacuums as many pages as it has freed.  That adds little to the
WAL: SQLite moves the file's last pages into those that it has just overwritten.

A list can still be long, say after one transaction has deleted a whole store.  The
store then fills the free pages with *filler*, pieces that belong to no value, which
needs no search.  It deletes the filler like other garbage, with a short list.

``CommitWriter`` and ``Reserve`` call ``FileSpace``.  The cases are in
``storage/sqlite/test_free_list.py``.

Invariant: the work is done in short slices, because commits wait for each.
"""

from __future__ import annotations

import enum
import time
from collections.abc import Iterator, Sized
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
PIECE_WEIGHT = 8
"""The pieces of large values count this many times towards a checkpoint: each of their
pages must be copied, and 16 MB of them would take 50 ms."""
TRUNCATE_BUSY_MS = 20
"""
How long a truncation of the WAL waits for readers; the node's own reads are short.
"""
_PAGES_MAX = 2**32 - 2
WAL_BYTES_MAX = 2**30
CAPPED_WAL_BYTES_MIN = 20 * 2**20
"""The lowest limit for the WAL of a store with a cap; above the WAL's usual size."""
FREE_PAGES = 128
"""A busy store keeps up to this many free pages for new rows; see
``FREE_PAGES_DIVISOR``."""
FREE_PAGES_DIVISOR = 10
"""A busy store vacuums free pages only if they are more than one in this many pages of
the file, and more than ``FREE_PAGES``, because new rows would use them again.  An idle
store returns all of them to the file system."""
SHORT_LIST_PAGES = 8192
"""To search a free list of this length takes about as long as to move a page."""
LONG_LIST_PAGES = 8 * SHORT_LIST_PAGES
"""A longer free list takes more time to search than to fill and to free again."""
COMMIT_VACUUM_PAGES_MAX = SHORT_LIST_PAGES // 2
"""The most pages that a transaction vacuums beside its own work, since clients wait.
A slice of erasing frees an eighth of that."""
VACUUM_SLICE_S = 0.004
"""Target duration of one incremental vacuum slice; commits wait for it."""
VACUUM_FIRST_PAGES = 16
"""Pages freed by the first incremental vacuum slice; later slices adapt to the time
that they take."""
FULL_VACUUM_BYTES_MAX = 8 * 2**20
"""A database up to this size is rewritten with ``VACUUM`` when the store is idle and
many rows were removed: the remaining pages may be only a third full.  This takes 60 ms,
on a busy machine 120."""
FULL_VACUUM_DIVISOR = 4
"""A small, idle database is rewritten with ``VACUUM`` if more than one in this many of
its rows were removed."""


class MaintenanceTask(enum.IntEnum):
    """Maintenance that the store has to do between commits."""

    NOTHING = 0
    DELETE_STAGES = 1
    """Delete the leftover rows of dropped or finished stages."""
    CHECKPOINT = 2
    """Copy the write-ahead log into the database file."""
    INCREMENTAL_VACUUM = 3
    """Return free pages to the file system (incremental vacuum)."""
    FULL_VACUUM = 4
    """Rewrite the database file with ``VACUUM``, if it is small."""
    TRUNCATE_WAL = 5
    """Copy the write-ahead log into the database file, and truncate the WAL."""
    IDLE_CLEANUP = 6
    """The store is idle: flush the memtable, and schedule ``INCREMENTAL_VACUUM``,
    ``FULL_VACUUM`` and ``TRUNCATE_WAL`` as needed."""
    FLUSH_MEMTABLE = 7
    """Put the commits of the log into the database."""
    DELETE_PIECES = 8
    """Delete the pieces of large values that no row refers to."""
    REBUILD_FILTER = 9
    """Continue to rebuild the ``SiblingFilter``."""
    ERASE = 10
    """Remove deleted values from the files of a busy store: flush the memtable,
    and schedule ``DELETE_PIECES`` and ``TRUNCATE_WAL``."""
    DELETE_REPLACED = 11
    """Delete the rows of long values that commits have removed."""
    WRITE_FILLER = 12
    """Take some pages off a long free list."""


class FileSpace:
    """Decides when one SQLite database needs a checkpoint or a vacuum, and does it."""

    def __init__(
        self, connection: apsw.Connection, *, removed: int, snapshots: Sized = ()
    ) -> None:
        """
        Start counting with an empty write-ahead log, as after a checkpoint.

        :param connection: the database's writing connection.
        :param removed: rows that may have been removed since the file was rewritten.
        :param snapshots: the store's open snapshots, which another thread changes.
        """
        self._connection, self._snapshots = connection, snapshots
        self._page_bytes: int = connection.pragma("page_size")
        self._wal_pages = 0
        """Pages written to the write-ahead log since the last checkpoint, estimated;
        decides when the next checkpoint is due."""
        self._free_max: int | None = None
        """The vacuum in progress ends at this many free pages; None: there is none."""
        self._vacuum_pages = VACUUM_FIRST_PAGES
        self._removed_rows = removed
        """Rows that were removed or became smaller since the file was rewritten;
        decides whether a ``VACUUM`` is worth it."""
        self._wants_full_vacuum = self._wants_truncation = self._is_idle_cleanup = False
        self._checkpointed_pages = 0
        """The pages written before the last checkpoint, estimated."""
        self._copied_pages = -1
        self.wal_pinned_since: float | None = None
        """Since when a reader has kept the WAL from being reused; None if none does."""
        self.has_foreign_reader = False
        """Whether a checkpoint has found the WAL pinned since then while the store had
        no snapshot.  Only the checkpoint can tell: the reader may have ended since."""
        self.saves_space = False
        self._is_nearly_full = self._is_growth_limited = False
        self._listed_pages = 0
        """The length of the free list after the last transaction."""
        self._has_long_list = False
        """True from when the free list is long until it is short again."""
        self._note_list()

    def count(self, pages: int, *, removed: int = 0) -> None:
        """
        Account for a transaction, to know when a checkpoint or vacuum is due.

        :param pages: an estimate of the pages that it writes.
        :param removed: the rows that it removes or makes smaller.
        """
        self._wal_pages += pages
        self._removed_rows += removed

    def count_piece(self, size: int) -> None:
        """
        Count a written or deleted piece of a large value towards the next checkpoint.
        """
        self._wal_pages += PIECE_WEIGHT * size // self._page_bytes

    def count_erased(self, size: int) -> None:
        """Count the bytes of deleted values, which SQLite overwrites."""
        self._wal_pages += size // self._page_bytes

    @property
    def written(self) -> int:
        """The bytes written to the write-ahead log since the start, estimated."""
        return (self._checkpointed_pages + self._wal_pages) * self._page_bytes

    def usage(self) -> tuple[int, int]:
        """Return the bytes of the database's pages: those in use, and the free ones."""
        free, pages = self._free_and_total_pages()
        return (pages - free) * self._page_bytes, free * self._page_bytes

    def set_saves_space(self, saves_space: bool) -> None:
        """
        Switch small transactions on or off; a nearly full disk needs them.

        Commits then bypass the log, because the flush of the memtable might not fit.
        SQLite does not overwrite the pages that it frees, which would take as much
        space in the WAL.  So deleted values stay in the file until an idle store has
        vacuumed these pages.
        """
        if saves_space != self.saves_space:
            self.saves_space = saves_space
            self._connection.pragma("secure_delete", "FAST" if saves_space else "ON")

    def set_nearly_full(self, is_nearly_full: bool) -> None:
        """A nearly full disk gets no filler, which would count as used space."""
        self._is_nearly_full = is_nearly_full

    @contextmanager
    def erasing_by_vacuum(self) -> Iterator[None]:
        """
        Let SQLite free pages without overwriting them, and schedule a vacuum of all
        free pages instead; for a transaction that deletes a whole store.
        """
        overwrites = self._connection.pragma("secure_delete") == 1
        self._connection.pragma("secure_delete", "FAST")
        self._free_max = 0
        try:
            yield
        finally:
            self._connection.pragma("secure_delete", "ON" if overwrites else "FAST")

    @contextmanager
    def growing_by(self, size: int) -> Iterator[None]:
        """Fail transactions with a full disk if the database grows by over ``size``."""
        pages = self._free_and_total_pages()[1] + size // self._page_bytes
        self._connection.execute(f"PRAGMA max_page_count = {pages}").fetchall()
        self._is_growth_limited = True
        try:
            yield
        finally:
            self._is_growth_limited = False
            self._connection.execute(f"PRAGMA max_page_count = {_PAGES_MAX}").fetchall()

    @property
    def next_task(self) -> MaintenanceTask:
        if self._wal_pages * self._page_bytes >= CHECKPOINT_BYTES:
            return MaintenanceTask.CHECKPOINT
        # While a reader holds the WAL, a vacuum would only make it longer.
        if self._has_long_list and not (self.wal_pinned_since or self._is_nearly_full):
            return MaintenanceTask.WRITE_FILLER
        if self._free_max is not None and not self.wal_pinned_since:
            return MaintenanceTask.INCREMENTAL_VACUUM
        if self._wants_full_vacuum and not self.wal_pinned_since:
            return MaintenanceTask.FULL_VACUUM
        return (
            MaintenanceTask.TRUNCATE_WAL
            if self._wants_truncation
            else MaintenanceTask.NOTHING
        )

    def checkpoint(self) -> int:
        """
        Copy the write-ahead log into the database, except what snapshots still need.

        :returns: the size of the WAL in bytes, copied pages included.
        :raises DiskFull: if the disk is full.
        """
        self._checkpointed_pages += self._wal_pages
        self._wal_pages = 0
        had_snapshots = bool(self._snapshots)
        wal_pages, copied = checkpoint_wal(self._connection)
        if wal_pages >= 0:
            self._set_pinned(self._copied_pages == copied < wal_pages, had_snapshots)
            self._copied_pages = copied
        free, pages = self._free_and_total_pages()
        if (
            free > FREE_PAGES
            and free * FREE_PAGES_DIVISOR > pages
            and self._free_max is None
        ):
            self._free_max = FREE_PAGES // 2
        return wal_pages * self._page_bytes

    def _set_pinned(self, is_pinned: bool, had_snapshots: bool) -> None:
        """:param had_snapshots: whether there were any when the checkpoint began."""
        is_foreign = not (had_snapshots or self._snapshots)
        self.has_foreign_reader = is_pinned and (self.has_foreign_reader or is_foreign)
        self.wal_pinned_since = (
            (self.wal_pinned_since or time.monotonic()) if is_pinned else None
        )

    def schedule_truncation(self) -> None:
        """Schedule a checkpoint, which commits do not wait for, and a truncation."""
        self._wal_pages = max(self._wal_pages, CHECKPOINT_BYTES // self._page_bytes + 1)
        self._wants_truncation = True

    def schedule_idle_cleanup(self, rows: int) -> None:
        """
        Schedule a vacuum and a truncation of the WAL, because the store is idle.

        :param rows: the number of all rows.
        """
        self._free_max = 0
        self._wants_full_vacuum = self._removed_rows * FULL_VACUUM_DIVISOR > rows
        self._wants_truncation = self._is_idle_cleanup = True

    def keep_list_short(self) -> None:
        """Vacuum what the open transaction has freed beyond a short free list."""
        free, kept = self._connection.pragma("freelist_count"), self._listed_pages
        pages = min(free - max(kept, SHORT_LIST_PAGES), COMMIT_VACUUM_PAGES_MAX)
        # On a full disk the WAL may have no room for the moved pages.
        if pages > 0 and free <= LONG_LIST_PAGES and not self._is_growth_limited:
            self._connection.pragma("incremental_vacuum", pages)
            self._wal_pages += pages
        self._note_list()

    def _note_list(self) -> None:
        self._listed_pages = self._connection.pragma("freelist_count")
        limit = SHORT_LIST_PAGES if self._has_long_list else LONG_LIST_PAGES
        self._has_long_list = self._listed_pages > limit

    def vacuum_incrementally(self) -> None:
        """
        Return some free pages to the file system: one incremental vacuum slice.

        The file shrinks with the next checkpoint.

        :raises DiskFull: if the disk is full.
        """
        wanted, (free, _) = self._free_max, self._free_and_total_pages()
        if wanted is None or free <= wanted:
            self._wants_truncation |= wanted == 0
            self._free_max = None
            return
        pages = min(free - wanted, self._vacuum_pages)
        began = time.monotonic()
        with report_full_disk(self._connection):
            self._connection.pragma("incremental_vacuum", pages)
        took_s = time.monotonic() - began
        if took_s > VACUUM_SLICE_S:
            self._vacuum_pages = max(1, self._vacuum_pages // 2)
        elif took_s < VACUUM_SLICE_S / 2:
            self._vacuum_pages += 1 + self._vacuum_pages // 4
        self._wal_pages += 2 * pages
        self._note_list()
        if self._listed_pages >= free:
            # This has freed no page, so the file cannot shrink.  Stop trying.
            self._free_max = None

    def vacuum_fully(self) -> None:
        """
        Rewrite the database file with ``VACUUM``, if it is small.

        :raises DiskFull: if the disk is full.
        """
        self._wants_full_vacuum = False
        if self._free_and_total_pages()[1] * self._page_bytes <= FULL_VACUUM_BYTES_MAX:
            with report_full_disk(self._connection):
                self._connection.execute("VACUUM")
            self._removed_rows = 0
            self._note_list()

    def finish_cleanup(self) -> None:
        """
        End a clean-up: truncate the WAL, and in an idle store return free heap memory.

        :raises DiskFull: if the disk is full.
        """
        self._wants_truncation = False
        self.truncate_wal()
        if self._is_idle_cleanup:
            self._is_idle_cleanup = False
            trim_heap()

    def truncate_wal(self) -> None:
        """
        Checkpoint and truncate the write-ahead log, unless a reader needs it.

        :raises DiskFull: if the disk is full.
        """
        connection, had_snapshots = self._connection, bool(self._snapshots)
        with report_full_disk(connection):
            connection.set_busy_timeout(TRUNCATE_BUSY_MS)
            try:
                [(busy, _, _)] = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            finally:
                connection.set_busy_timeout(BUSY_MS)
        self._set_pinned(bool(busy), had_snapshots)
        if not busy:
            self._checkpointed_pages += self._wal_pages
            self._wal_pages = 0

    def _free_and_total_pages(self) -> tuple[int, int]:
        [(free,)] = self._connection.execute("PRAGMA freelist_count")
        [(pages,)] = self._connection.execute("PRAGMA page_count")
        return free, pages


def checkpoint_wal(connection: apsw.Connection) -> tuple[int, int]:
    """
    Copy the write-ahead log into the database file, except what snapshots still need.

    Commits on other connections can go on meanwhile.

    :returns: the pages in the WAL, and how many of them are copied; both -1 while
        another checkpoint runs.
    :raises DiskFull: if the disk is full.
    """
    with report_full_disk(connection):
        [(_, wal_pages, copied)] = connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
    return wal_pages, copied


def checkpoint_concurrently(path: Path) -> None:
    """Checkpoint the WAL on a connection of its own, while commits go on."""
    try:
        connection = connect(path)
    except apsw.Error as error:
        if path.exists() and not is_damage(error):
            return  # The process may be out of files; the writing thread needs none.
        raise
    # On a full disk the writing thread tries again, with the reserve.
    with closing(connection), suppress(DiskFull):
        checkpoint_wal(connection)


def file_bytes(path: Path) -> int:
    """Return the size of a file; 0 if it does not exist."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def wal_limit(cap: int | None) -> int:
    """Return the limit for the write-ahead log of a store with this cap on its data."""
    limit = max(cap // 8, CAPPED_WAL_BYTES_MIN) if cap else WAL_BYTES_MAX
    return min(limit, WAL_BYTES_MAX)
