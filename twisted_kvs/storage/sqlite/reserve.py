"""
The disk space that a store keeps in reserve, so that deletes can free a full disk (R6).

The *room* is what the store could still use: the free space of the disk, the ballast,
and what a checkpoint and a vacuum would give back.  With little room the store is
*short*, and its node accepts no writes that add data.

The *ballast* is a file that keeps a part of the room from other programs.  It shrinks
when SQLite finds the disk full, and grows again as soon as it can.  On a disk with much
free space there is none, and this module adds no work to a commit.

On btrfs an overwritten page takes new blocks, and a file gives back only whole extents.
Freed space shows only after the file system's next transaction.

Invariants:

* A commit leaves room for those that must follow to free space.  Values from peers
  leave the most, then this node's own values, its deletes, and the parts of a stage.
  The deletes of peers and compaction leave only what the write-ahead log needs.
* The ballast keeps what the next checkpoint adds to the database.  A log that could not
  be checkpointed would end all commits.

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

from .file_space import PADDING_COMMITS, MaintenanceTask, file_bytes, pad_log
from .writing import ROW_BYTES, CommitWriter

T = TypeVar("T")

BALLAST_FILE = "kvs.ballast"
BALLAST_BYTES, STORE_SHARE, DISK_SHARE = 64 * MIB, 50, 8
"""The ballast has this size, which is that of four write-ahead logs, and a fiftieth of
the database's for its tombstones.  All groups together take at most an eighth of the
disk."""
SHORT, RECOVERED = 1.5, 1.75
"""The room, in ballasts, below which a store becomes short, and at which that ends."""
NEAR_BYTES, NEAR = 1024 * MIB, 4
"""The store keeps a ballast if less is free than these bytes and this many ballasts for
each group.  It cannot write that much between two calls of ``tend``."""
PEERS_LEAVE, VALUES_LEAVE, DELETES_LEAVE, STAGES_LEAVE = 0.65, 0.6, 0.5, 0.3
"""The shares of the room that commits must leave, of what it was when it ran short."""
LOG_NEEDS = 0.25
"""The share of that room which the database never takes."""
STEPS = 8
"""The ballast shrinks in this many steps: other programs may take what it frees."""
EXTENT_BYTES = MIB
"""The ballast grows in pieces of this size, which btrfs can free one by one."""
WRITE_SHARE = 0.4
"""The share of the ballast that one commit's values may take while the store is short.
They are in the log and in the database before the old values go."""
_BTRFS_START_SYNC, _BTRFS_WAIT_SYNC = 0x80089418, 0x40089416
HELD_S = 2.0
"""A write-ahead log that a reader has held for this long does not count as room."""


class Reserve:
    """The reserve of one store; all methods run on the thread that writes."""

    _logger = Logger()

    def __init__(self, writer: CommitWriter, database: Path, *, groups: int) -> None:
        """:param groups: how many stores share the disk; 0: keep no reserve."""
        self._writer, self._space, self._groups = writer, writer.space, groups
        self._database = database
        self._log = database.with_name(database.name + "-wal")
        self._ballast = database.with_name(BALLAST_FILE)
        self.near_bytes = 0
        """With less free space ``tend`` has work to do."""
        self.is_near = self.is_tight = False
        """Whether there is a ballast, and whether the log is too long for the disk."""
        self.was_near = False
        """``is_near`` at the last ``tend``; a commit may have found room since."""
        self.missing_bytes = 0
        """By how much the room must grow; above 0 while the store is short."""
        self.write_bytes_max = math.inf
        """Larger values may not fit while the store is short, even to replace some."""
        self._size = self._room = self._most = 0
        """The ballast's full size, the room, and the most room while short."""
        self._used = self._least_used = 0
        """The bytes of the pages in use: now, and the fewest while short."""
        self._growth = self._spare = 0
        """What the next checkpoint adds to the database, and what is left after it."""
        self._looks_at = 0
        """The value of ``FileSpace.written`` at which the room is measured again."""
        self._rested_at = -1
        self._padded = 0
        self._copies = bool(groups) and copies_on_write(database)
        self._has_warned = False
        self._show_freed()

    @property
    def _had(self) -> int:
        """The most room while short, less what other programs have taken since."""
        return min(self._most, self._room + max(0, self._used - self._least_used))

    def tend(self) -> MaintenanceTask:
        """Measure the room, and restore the ballast; return what is due."""
        if not self._groups:
            return self._writer.due
        if self.missing_bytes:
            self._show_freed()
        self._look(0)
        self._fill()
        if self.missing_bytes or self._space.is_sparing:
            if self._rested_at != self._space.written:
                with suppress(DiskFull):
                    self.run(lambda: self._writer.maintain(MaintenanceTask.REST))
                self._rested_at = self._space.written
            self._space.set_sparing(bool(self.missing_bytes))
        self.was_near = self.is_near
        return self._writer.due

    def run(self, write: Callable[[], T], commit: Commit | None = None) -> T:
        """
        Run a transaction, with the help of the ballast if the disk is full.

        On a disk with plenty of room, the log is padded for the next commits.

        :param commit: what it writes; None for maintenance.
        :raises DiskFull: if it does not fit, or would leave too little room.
        """
        if not self.is_near:
            if commit and self._groups and commit.number % PADDING_COMMITS == 0:
                self._padded = pad_log(self._log, self._padded)
            return write()
        size = 0 if commit is None else _size(commit)
        if self._space.written + size >= self._looks_at:
            self._look(size)
            self._admit(commit, size)
        if not self.missing_bytes:
            try:
                return write()
            except StoreLocked:
                raise
            except DiskFull:
                self._look(size, cuts=True)
                self._admit(commit, size)
        return self._run_sparing(write, size)

    def _run_sparing(self, write: Callable[[], T], size: int) -> T:
        """Give the log the ballast, but for what the next checkpoint needs."""
        self._space.set_sparing(True)
        if file_bytes(self._ballast) < self._size // 2:
            self._fill()
        half = (file_bytes(self._ballast) - self._growth) // 2
        left = self._spare - int(self._had * LOG_NEEDS)
        allowed = max(0, min(half, left, 2 * size + self._size // 4))
        with self._space.growing_by(allowed):
            keep = None
            while True:
                try:
                    return write()
                except StoreLocked:
                    raise
                except DiskFull:
                    self._cut_log()
                    self._measure()
                    if keep is not None and not self._shrink(keep=keep):
                        self._fill()
                        raise
                    # With copy on write, the checkpoint needs as much as the log.
                    keep = self._growth + (half if self._copies else allowed)

    def _look(self, size: int, *, cuts: bool = False) -> None:
        """Measure the room; truncate the log if the next ``size`` bytes need that."""
        self._measure()
        is_long = file_bytes(self._log) > self._size // STEPS
        is_tight = self.is_near and self._spare - 2 * size < 2 * self._size
        self.is_tight = is_long and is_tight
        # A commit may fill the disk unforeseen, as compaction rewrites large values.
        outgrows = self.is_near and self._growth + size > self._size // 2
        if cuts or self.is_tight or outgrows:
            self._cut_log()
            self._measure()
        limit = RECOVERED if self.missing_bytes else SHORT
        is_short = self.is_near and self._room < limit * self._size
        missing = max(1, int(RECOVERED * self._size) - self._room)
        if not self.missing_bytes:
            self._most, self._least_used = 0, self._used
        self._most = max(self._most, min(self._room, int(SHORT * self._size)))
        self._least_used = min(self._least_used, self._used)
        self.missing_bytes = missing if is_short else 0
        fitting = min(WRITE_SHARE * self._size, self._room - VALUES_LEAVE * self._had)
        fitting /= 1 + self._copies  # The old values may keep their blocks.
        self.write_bytes_max = fitting if is_short else math.inf
        # A page is first in the log and then in the database, too.  Other groups write.
        credit = (self._spare - SHORT * self._size) / (4 * self._groups)
        credit = min(credit, self._size / 4)
        self._looks_at = self._space.written + (0 if is_short else int(credit))

    def _measure(self) -> None:
        free, total = self._disk()
        stored, (used, unused) = file_bytes(self._database), self._space.usage()
        most = total // (DISK_SHARE * self._groups)
        # In whole MiB, so that the file does not change with each commit.
        self._size = min(BALLAST_BYTES + used // STORE_SHARE // MIB * MIB, most)
        self.near_bytes = NEAR_BYTES + NEAR * self._groups * self._size
        rewritten = file_bytes(self._log) if self._copies else 0
        self._growth = max(rewritten, used + unused - stored)
        self._spare = free + file_bytes(self._ballast) - self._growth
        self._room, self._used = self._spare + self._growth + stored - used, used
        # Some file systems report no size.
        self.is_near = bool(total) and free < self.near_bytes * (1 + self.is_near)
        held_since = self._space.held_since
        if held_since is None or time.monotonic() - held_since < HELD_S:
            self._room += file_bytes(self._log)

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
        room, had = self._room, self._had
        if commit is None or room - 2 * size >= had * PEERS_LEAVE:
            return
        added, freed = self._writer.value_bytes(commit)
        own = {version.actor for version in commit.minted}
        if added > freed:
            is_own = all(v.actor in own for v in commit.insert if v.value)
            leaves = VALUES_LEAVE if is_own and not commit.validate else PEERS_LEAVE
        elif not all(one.is_seal for one in commit.minted):
            leaves = DELETES_LEAVE
        elif _is_staged(commit):
            leaves = STAGES_LEAVE
        else:
            return
        if room + freed - size < had * leaves or (size > MIB and room < 2 * size):
            raise DiskFull(f"{self._database}: the space that is left is for deletes")

    def _cut_log(self) -> None:
        while True:
            try:
                self._space.truncate_wal()
            except DiskFull as error:
                if not isinstance(error, StoreLocked) and self._shrink(keep=0):
                    continue
            self._show_freed()
            return

    def _show_freed(self) -> None:
        """Let btrfs count freed blocks as free now, and not in half a minute."""
        if self._copies:
            with suppress(OSError), ExitStack() as opened:
                directory = os.open(self._database.parent, os.O_RDONLY)
                opened.callback(os.close, directory)
                transaction = fcntl.ioctl(directory, _BTRFS_START_SYNC, bytes(8))
                fcntl.ioctl(directory, _BTRFS_WAIT_SYNC, transaction)

    def _shrink(self, *, keep: int) -> bool:
        """Free a step of the ballast, but not ``keep`` bytes; return whether it did."""
        held = file_bytes(self._ballast)
        left = max(keep, held - self._size // STEPS - 1)
        with suppress(OSError):
            if left < held:
                os.truncate(self._ballast, left)
                self._show_freed()
                return True
        return False

    def _fill(self) -> None:
        held = file_bytes(self._ballast)
        wanted = min(self._size, held + self._disk()[0]) if self.is_near else 0
        # If another program was faster, the next call tries again.
        with suppress(OSError):
            if wanted > held:
                _extend(self._ballast, held, wanted)
                if not self._has_warned and _is_sparse(self._ballast):
                    self._has_warned = True
                    self._logger.warn(
                        "{path} holds no space on this file system: if another program "
                        "fills the disk, deletes may fail; give this node a volume of "
                        "its own, or a reservation",
                        path=self._ballast,
                    )
            elif held and not wanted:
                self._ballast.unlink()
            elif wanted < held:
                os.truncate(self._ballast, wanted)


def release_at_start(directory: Path) -> None:
    """Give up as much of the ballast as a start needs; ``Reserve.tend`` restores it."""
    ballast = directory / BALLAST_FILE
    with suppress(OSError):
        # A sparse copy holds no room.  Nor does one that a snapshot shares, or the
        # single extent that release 0.7.0 has made on btrfs.
        if copies_on_write(ballast) or _is_sparse(ballast):
            ballast.unlink()
        # A full XFS creates no file, so SQLite would get no log.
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
    found = path.stat()
    return found.st_blocks * 512 < found.st_size


def _is_staged(commit: Commit) -> bool:
    """Whether a commit stores a part of a stage, and not only the test for space."""
    staged = commit.stage.versions if commit.stage else ()
    return any(version.counter != COUNTER_PROBE for version in staged)


def _size(commit: Commit) -> int:
    versions = commit.insert + (commit.stage.versions if commit.stage else ())
    return sum([len(v.key) + len(v.value or b"") + ROW_BYTES for v in versions])
