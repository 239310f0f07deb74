"""
The file that lets a start notice lost writes: it says how far the last process got.

SQLite takes damage in its write-ahead log for the end of that log, and so does the
reader of the journal.  Both then show an older state, as after a torn last write.

The file is mapped into memory and never synced, so a commit needs no system call for
it.  It is exact after ``kill -9``.  After a power cut it is as old as the kernel's last
write-back, usually up to half a minute.

Invariant: the file never names a commit that is not synced.  The journal is never
synced, so its size counts only while the machine has not restarted.
"""

from __future__ import annotations

import mmap
import os
import struct
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from twisted_kvs.core.errors import StoreRefused

from .journal import Journal

PROGRESS_FILE = "kvs.progress"
_FIELD = struct.Struct("<QQ")
"""A number, and its XOR with a seed.  A field that is damaged, half written or has
another seed reads as 0."""
_FILE_BYTES = 2 * _FIELD.size


class Reached(NamedTuple):
    """What the last process has written at least; 0 if that is not known."""

    serial: int
    """The number of commits since the store was new."""
    journal_bytes: int


class Progress:
    """The progress file of a store; use it only while the data directory is locked."""

    def __init__(self, directory: Path, store_id: str) -> None:
        """Read the file; nothing is written before ``open``."""
        self._path, self._store_id = directory / PROGRESS_FILE, store_id
        self._seed = 1 + crc32(store_id.encode())
        self._boot_seed = self._seed | crc32(_boot_id()) << 32
        self._map: mmap.mmap | bytearray = bytearray(_FILE_BYTES)
        with suppress(OSError), self._path.open("rb") as file:
            file.readinto(self._map)
        self.left = Reached(
            self._read(0, self._seed), self._read(_FIELD.size, self._boot_seed)
        )

    def _read(self, at: int, seed: int) -> int:
        number, check = _FIELD.unpack_from(self._map, at)
        return int(number) if number ^ seed == check else 0

    def check(self, log: Path, serial: int) -> None:
        """
        :param serial: the number of commits that SQLite has found.
        :raises StoreRefused: if commits are missing.
        """
        if serial < self.left.serial:
            raise StoreRefused(
                f"{log}: {'damaged' if log.exists() else 'missing'}: the database "
                f"lacks its last {self.left.serial - serial} commits, which may have "
                "been acknowledged; replace this node's data from the other replicas "
                f"or a backup, or remove {PROGRESS_FILE} to start without them"
            )

    def open(self, serial: int) -> Journal:
        """
        Begin to write, and return the journal, whose damage is logged.

        :param serial: the number of commits in the database.
        :raises StoreRefused: if the journal cannot be read, or kept.
        """
        journal = Journal(self._path.parent, self._store_id, on_size=self.journaled)
        self._map_file()
        # After further commits, an older release has run, and has used the journal.
        journal.expect(self.left.journal_bytes if serial <= self.left.serial + 1 else 0)
        return journal

    def _map_file(self) -> None:
        # If the disk has no room for the file, the node goes on without it.
        with suppress(OSError):
            descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600)
            try:
                # A write to a mapped page without room on the disk kills the process.
                os.pwrite(descriptor, self._map, 0)
                self._map = mmap.mmap(descriptor, _FILE_BYTES)
            finally:
                os.close(descriptor)

    def committed(self, serial: int) -> None:
        """Record a commit that is synced."""
        _FIELD.pack_into(self._map, 0, serial, serial ^ self._seed)

    def journaled(self, size: int) -> None:
        """Record how many bytes of the journal are in use."""
        _FIELD.pack_into(self._map, _FIELD.size, size, size ^ self._boot_seed)

    def remove(self) -> None:
        """Remove the file, because the database is closed and has all writes."""
        with suppress(OSError):
            self._path.unlink()

    def close(self) -> None:
        mapped, self._map = self._map, bytearray(_FILE_BYTES)
        if isinstance(mapped, mmap.mmap):
            mapped.close()


@lru_cache(maxsize=1)
def _boot_id() -> bytes:
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_bytes()
    except OSError:
        return os.urandom(16)  # Any restart may then be one of the machine.
