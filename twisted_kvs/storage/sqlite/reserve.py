"""
Keeps disk space in reserve, so that clients can still delete keys on a full disk.

A delete needs space before it frees any: it writes a tombstone, and SQLite writes each
changed page to its write-ahead log (WAL) first.  Without a reserve, a node whose disk
is full could never empty it.  Take three replicas with a disk of 48 MiB each::

    SET k0 <200 KB>, SET k1 ...      until the node refuses with MISCONF
    other files take the last byte   and the nodes restart
    delete k0, then FLUSHALL         both succeed, and then writes do again

To refuse writes early is not enough, because another program can take the space that is
left.  So the store holds that space in a file without content, ``kvs.ballast``, here of
6 MiB.  The ballast shrinks when SQLite finds the disk full, and grows again as soon as
it can.  A disk with much free space has no ballast, and commits have no extra work.

The usable space of a store is the free space of the disk, the ballast, and what a
checkpoint and a vacuum would give back.  Below 1.5 ballasts it is low: the node accepts
no writes that add data until it is 1.75 ballasts again (``missing_bytes``).

Invariants:

* A commit leaves room for the later commits that free space.  Values from peers must
  leave the most, then this node's own values, its deletes, and the parts of a large
  delta.  The deletes of peers and compaction leave only what the WAL needs.
* The ballast keeps what the next checkpoint adds to the database.  A WAL that could not
  be checkpointed would end all commits.

On btrfs an overwritten page takes new blocks, and a file gives back only whole extents.
Freed space shows only after the file system's next transaction.

``SqliteStorage`` passes each commit through ``Reserve.run``.  It calls ``Reserve.tend``
at the start, and in each gossip round while the disk is nearly full.  The example is
``test_deletes`` in ``tests/limits/test_full_disk.py``.  Details:
``docs/internals/protocol/replication.md``.

Rule: R6, knowledge, applied and durable.
"""

from __future__ import annotations

import fcntl
import math
import os
import shutil
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TypeVar

from twisted.logger import Logger

from twisted_kvs.core.errors import DiskFull, StoreLocked
from twisted_kvs.core.replica.staging import COUNTER_PROBE
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.settings import MIB
from twisted_kvs.storage.faults import copies_on_write

from .file_space import MaintenanceTask, file_bytes
from .writing import ROW_BYTES, CommitWriter

T = TypeVar("T")

BALLAST_FILE = "kvs.ballast"
BALLAST_BYTES, STORE_DIVISOR, DISK_DIVISOR = 64 * MIB, 50, 8
"""The ballast has the size of four write-ahead logs, plus a fiftieth of the database's
size for its tombstones.  All groups together take at most an eighth of the disk."""
LOW_BALLASTS, RECOVERED_BALLASTS = 1.5, 1.75
"""The usable space counts as low below the first number of ballasts, and until it
reaches the second."""
LEFT_BALLASTS = 2.5
"""Writes that leave room add no data below this usable space, so that others still
have a whole ballast."""
NEAR_BYTES, NEAR_BALLASTS = 1024 * MIB, 4
"""The store keeps a ballast if the free space is below these bytes plus this many
ballasts for each group.  It cannot write that much between two calls of ``tend``."""
PEERS_LEAVE, VALUES_LEAVE, DELETES_LEAVE, STAGES_LEAVE = 0.65, 0.6, 0.5, 0.3
"""The fractions of ``Reserve._baseline`` that each kind of commit must leave."""
WAL_FRACTION = 0.25
"""The fraction of ``Reserve._baseline`` that the database leaves to the WAL."""
SHRINK_PARTS = 8
"""The ballast shrinks in this many parts: other programs may take what it frees."""
EXTENT_BYTES = MIB
"""The ballast grows in pieces of this size, which btrfs can free one by one."""
BALLAST_PER_LOGGED_ROW = 64 * 1024
"""The memtable is flushed when it has one row for this many bytes of the ballast.  The
flush must fit even if another program has filled the disk; else all later deletes would
fail."""
WRITE_FRACTION = 0.4
"""The fraction of the ballast that one commit's values may take while space is low.
They are in the WAL and in the database before the old values go."""
_BTRFS_START_SYNC, _BTRFS_WAIT_SYNC = 0x80089418, 0x40089416
WAL_PINNED_S = 2.0
"""A write-ahead log that a reader has held for this long is not usable space."""
NO_RESERVE = 0
"""
The value of ``groups``, the number of stores that share a disk, for a store that keeps
no reserve.
"""


class Reserve:
    """The reserve of one store; only the store's writing thread changes it."""

    _log = Logger()

    def __init__(self, writer: CommitWriter, database: Path, *, groups: int) -> None:
        """:param groups: how many stores share the disk, or ``NO_RESERVE``."""
        self._writer, self._space, self._groups = writer, writer.space, groups
        self._database = database
        self._wal_path = database.with_name(database.name + "-wal")
        self._ballast = database.with_name(BALLAST_FILE)
        self.near_bytes = 0
        """
        With fewer free bytes than this, the disk is nearly full and needs a ballast.
        """
        self.is_nearly_full = self.is_wal_too_long = False
        """
        Whether the disk is full enough for a ballast, and the WAL too long for it.
        """
        self.was_nearly_full = False
        """``is_nearly_full`` at the last ``tend``; a commit may have found room
        since."""
        self.missing_bytes = 0
        """By how much the usable space must grow; above 0 while it is low."""
        self.write_bytes_max = math.inf
        """Larger values may not fit while space is low, even if they replace others."""
        self._full_size = self._usable = self._peak_usable = 0
        """The ballast's full size, the usable space, and its peak since it became
        low."""
        self._used = self._least_used = 0
        """The bytes of the pages in use: now, and the fewest since space became low."""
        self._growth = self._after_checkpoint = 0
        """What the next checkpoint adds to the database, and what is left after it."""
        self._measure_at = 0
        """The value of ``FileSpace.written`` at which the space is measured again."""
        self._cleaned_at = -1
        self.is_cow = bool(groups) and copies_on_write(database)
        """Whether the old copy of a rewritten value may keep its blocks (btrfs)."""
        self._has_warned = False
        self._sync_btrfs()

    @property
    def _baseline(self) -> int:
        """
        The space that commits share while the disk is low, each kind up to a fraction.

        It is the peak of the usable space while low, less what other programs took
        since.
        """
        return min(
            self._peak_usable, self._usable + max(0, self._used - self._least_used)
        )

    def spare_bytes(self, *, leaves_room: bool) -> float:
        """Return about how much a writer may add; infinite on a disk with much room."""
        ballasts = LEFT_BALLASTS if leaves_room else LOW_BALLASTS
        spare = self._usable - ballasts * self._full_size
        return spare if self.is_nearly_full else math.inf

    def tend(self) -> MaintenanceTask:
        """Measure the usable space, restore the ballast, and return the next task."""
        if self._groups == NO_RESERVE:
            return self._writer.next_task
        if self.missing_bytes:
            self._sync_btrfs()
        self._update(0)
        self._resize_ballast()
        if self.missing_bytes or self._space.saves_space:
            if self._cleaned_at != self._space.written:
                with suppress(DiskFull):
                    self.run(
                        lambda: self._writer.maintain(MaintenanceTask.IDLE_CLEANUP)
                    )
                self._cleaned_at = self._space.written
            self._space.set_saves_space(bool(self.missing_bytes))
        self.was_nearly_full = self.is_nearly_full
        return self._writer.next_task

    def run(self, write: Callable[[], T], commit: Commit | None = None) -> T:
        """
        Run a transaction, with the help of the ballast if the disk is full.

        :param commit: what it writes; None for maintenance.
        :raises DiskFull: if it does not fit, or would leave too little room.
        """
        if not self.is_nearly_full:
            return write()
        size = 0 if commit is None else _commit_bytes(commit)
        if self._space.written + size >= self._measure_at:
            self._update(size)
            self._admit(commit, size)
        if not self.missing_bytes:
            try:
                return write()
            except StoreLocked:
                raise
            except DiskFull:
                self._update(size, truncates=True)
                self._admit(commit, size)
        return self._run_saving_space(write, size)

    def _run_saving_space(self, write: Callable[[], T], size: int) -> T:
        """Write with the ballast's space, except what the next checkpoint needs."""
        self._space.set_saves_space(True)
        if file_bytes(self._ballast) < self._full_size // 2:
            self._resize_ballast()
        half = (file_bytes(self._ballast) - self._growth) // 2
        left = self._after_checkpoint - int(self._baseline * WAL_FRACTION)
        allowed = max(0, min(half, left, 2 * size + self._full_size // 4))
        with self._space.growing_by(allowed):
            keep = None
            while True:
                try:
                    return write()
                except StoreLocked:
                    raise
                except DiskFull:
                    self._truncate_wal()
                    self._measure()
                    if keep is not None and not self._shrink(keep=keep):
                        self._resize_ballast()
                        raise
                    # With copy on write, the checkpoint needs as much space as the WAL.
                    keep = self._growth + (half if self.is_cow else allowed)

    def _update(self, size: int, *, truncates: bool = False) -> None:
        """Measure the space; truncate the WAL if the next ``size`` bytes need it."""
        self._measure()
        is_long = file_bytes(self._wal_path) > self._full_size // SHRINK_PARTS
        must_truncate = (
            self.is_nearly_full
            and self._after_checkpoint - 2 * size < 2 * self._full_size
        )
        self.is_wal_too_long = is_long and must_truncate
        # A commit may fill the disk unforeseen, as compaction rewrites large values.
        outgrows_ballast = (
            self.is_nearly_full and self._growth + size > self._full_size // 2
        )
        if truncates or self.is_wal_too_long or outgrows_ballast:
            self._truncate_wal()
            self._measure()
        limit = RECOVERED_BALLASTS if self.missing_bytes else LOW_BALLASTS
        is_low = self.is_nearly_full and self._usable < limit * self._full_size
        missing = max(1, int(RECOVERED_BALLASTS * self._full_size) - self._usable)
        if not self.missing_bytes:
            self._peak_usable, self._least_used = 0, self._used
        self._peak_usable = max(
            self._peak_usable, min(self._usable, int(LOW_BALLASTS * self._full_size))
        )
        self._least_used = min(self._least_used, self._used)
        self.missing_bytes = missing if is_low else 0
        fitting = min(
            WRITE_FRACTION * self._full_size,
            self._usable - VALUES_LEAVE * self._baseline,
        )
        fitting /= 1 + self.is_cow  # The old values may keep their blocks.
        self.write_bytes_max = fitting if is_low else math.inf
        # A page is first in the WAL and then in the database, too.  Other groups also
        # write.
        credit = (self._after_checkpoint - LOW_BALLASTS * self._full_size) / (
            4 * self._groups
        )
        credit = min(credit, self._full_size / 4)
        self._measure_at = self._space.written + (0 if is_low else int(credit))

    def _measure(self) -> None:
        free, total = self._disk()
        stored, (used, unused) = file_bytes(self._database), self._space.usage()
        most = total // (DISK_DIVISOR * self._groups)
        # In whole MiB, so that the file does not change with each commit.
        self._full_size = min(BALLAST_BYTES + used // STORE_DIVISOR // MIB * MIB, most)
        self.near_bytes = NEAR_BYTES + NEAR_BALLASTS * self._groups * self._full_size
        if total:
            rows = self._full_size // BALLAST_PER_LOGGED_ROW
            self._writer.limit_memtable(rows)
        rewritten = file_bytes(self._wal_path) if self.is_cow else 0
        self._growth = max(rewritten, used + unused - stored)
        self._after_checkpoint = free + file_bytes(self._ballast) - self._growth
        self._usable, self._used = (
            self._after_checkpoint + self._growth + stored - used,
            used,
        )
        # Some file systems report no size.
        self.is_nearly_full = bool(total) and free < self.near_bytes * (
            1 + self.is_nearly_full
        )
        self._space.set_nearly_full(self.is_nearly_full)
        wal_pinned_since = self._space.wal_pinned_since
        if (
            wal_pinned_since is None
            or time.monotonic() - wal_pinned_since < WAL_PINNED_S
        ):
            self._usable += file_bytes(self._wal_path)

    def _disk(self) -> tuple[int, int]:
        """Return the bytes that this user may still write, and the disk's size."""
        try:
            disk = os.statvfs(self._database)
        except OSError:
            return 0, 0  # The next commit reports what is wrong.
        # Not the blocks that are reserved for root: in a container, root may lack them.
        return disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize

    def _admit(self, commit: Commit | None, size: int) -> None:
        """:raises DiskFull: if a commit would leave too little room."""
        usable, baseline = self._usable, self._baseline
        if commit is None or usable - 2 * size >= baseline * PEERS_LEAVE:
            return
        added, freed = self._writer.value_bytes(commit)
        own_actors = {version.actor for version in commit.minted}
        if added > freed:
            is_own = all(v.actor in own_actors for v in commit.insert if v.value)
            fraction = VALUES_LEAVE if is_own and not commit.validate else PEERS_LEAVE
        elif not all(version.is_seal for version in commit.minted):
            fraction = DELETES_LEAVE
        elif _is_staged(commit):
            fraction = STAGES_LEAVE
        else:
            return
        if usable + freed - size < baseline * fraction or (
            size > MIB and usable < 2 * size
        ):
            raise DiskFull(f"{self._database}: the space that is left is for deletes")

    def _truncate_wal(self) -> None:
        while True:
            try:
                self._space.truncate_wal()
            except DiskFull as error:
                if not isinstance(error, StoreLocked) and self._shrink(keep=0):
                    continue
            self._sync_btrfs()
            return

    def _sync_btrfs(self) -> None:
        """Let btrfs count freed blocks as free now, and not in half a minute."""
        if self.is_cow:
            with suppress(OSError), ExitStack() as opened:
                directory = os.open(self._database.parent, os.O_RDONLY)
                opened.callback(os.close, directory)
                transaction = fcntl.ioctl(directory, _BTRFS_START_SYNC, bytes(8))
                fcntl.ioctl(directory, _BTRFS_WAIT_SYNC, transaction)

    def _shrink(self, *, keep: int) -> bool:
        """
        Shrink the ballast a little, to ``keep`` at least; return whether it shrank.
        """
        size = file_bytes(self._ballast)
        new_size = max(keep, size - self._full_size // SHRINK_PARTS - 1)
        with suppress(OSError):
            if new_size < size:
                os.truncate(self._ballast, new_size)
                self._sync_btrfs()
                return True
        return False

    def _resize_ballast(self) -> None:
        size = file_bytes(self._ballast)
        wanted = (
            min(self._full_size, size + self._disk()[0]) if self.is_nearly_full else 0
        )
        # If another program was faster, the next call tries again.
        with suppress(OSError):
            if wanted > size:
                _extend(self._ballast, size, wanted)
                if not self._has_warned and _is_sparse(self._ballast):
                    self._has_warned = True
                    self._log.warn(
                        "{path} holds no space on this file system: if another program "
                        "fills the disk, deletes may fail; give this node a volume of "
                        "its own, or a reservation",
                        path=self._ballast,
                    )
            elif size and not wanted:
                self._ballast.unlink()
            elif wanted < size:
                os.truncate(self._ballast, wanted)


def release_at_start(directory: Path) -> None:
    """Give up as much of the ballast as a start needs; ``Reserve.tend`` restores it."""
    ballast = directory / BALLAST_FILE
    with suppress(OSError):
        # A sparse copy holds no room.  Nor does one that a snapshot shares, or the
        # single extent that release 0.7.0 has made on btrfs.
        if copies_on_write(ballast) or _is_sparse(ballast):
            ballast.unlink()
        # A full XFS creates no file, so SQLite would get no WAL.
        elif shutil.disk_usage(ballast).free < EXTENT_BYTES:
            os.truncate(ballast, max(0, file_bytes(ballast) - EXTENT_BYTES))


def _extend(path: Path, size: int, wanted: int) -> None:
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb", 0) as file:
        for start in range(size, wanted, EXTENT_BYTES):
            length = min(EXTENT_BYTES, wanted - start)
            if hasattr(os, "posix_fallocate"):
                os.posix_fallocate(file.fileno(), start, length)
            else:
                os.pwrite(file.fileno(), bytes(length), start)


def _is_sparse(path: Path) -> bool:
    stat = path.stat()
    return stat.st_blocks * 512 < stat.st_size


def _is_staged(commit: Commit) -> bool:
    """Whether a commit stores a part of a stage, and not only the test for space."""
    staged = commit.stage.versions if commit.stage else ()
    return any(version.counter != COUNTER_PROBE for version in staged)


def _commit_bytes(commit: Commit) -> int:
    versions = commit.insert + (commit.stage.versions if commit.stage else ())
    return sum([len(v.key) + len(v.value or b"") + ROW_BYTES for v in versions])
