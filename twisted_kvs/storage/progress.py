"""
The file that lets a start notice lost writes: it says how far the last process got.

SQLite takes damage in its write-ahead log for the end of that log, and so does the
reader of the journal.  Both files then show an older state, as after a torn last write.

The file is never synced.  It is exact after ``kill -9``.  After a power cut it is as
old as the kernel's last write-back, usually up to half a minute.  It is not mapped into
memory: on a full copy-on-write file system, a write to the mapping would kill the
process.

Invariant: the file never names a commit that is not synced.  The journal is never
synced, so its size counts only while the machine has not restarted.
"""

from __future__ import annotations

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


class Written(NamedTuple):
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
        self._descriptor: int | None = None
        data = bytearray(2 * _FIELD.size)
        with suppress(OSError), self._path.open("rb") as file:
            file.readinto(data)
        fields = zip(
            _FIELD.iter_unpack(data), (self._seed, self._boot_seed), strict=True
        )
        self.left = Written(*[n if n ^ seed == xor else 0 for (n, xor), seed in fields])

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
        # If the disk has no room for the file, the node goes on without it.
        with suppress(OSError):
            self._descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600)
        # Further commits mean that an older release has run and used the journal, so
        # the recorded size no longer holds.
        journal.expect(self.left.journal_bytes if serial <= self.left.serial + 1 else 0)
        return journal

    def committed(self, serial: int) -> None:
        """Record a commit that is synced."""
        self._write(0, serial, self._seed)

    def journaled(self, size: int) -> None:
        """Record how many bytes of the journal are in use."""
        self._write(_FIELD.size, size, self._boot_seed)

    def _write(self, at: int, number: int, seed: int) -> None:
        if self._descriptor is not None:
            with suppress(OSError):
                os.pwrite(self._descriptor, _FIELD.pack(number, number ^ seed), at)

    def remove(self) -> None:
        """Remove the file, because the database is closed and has all writes."""
        with suppress(OSError):
            self._path.unlink()

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)


@lru_cache(maxsize=1)
def _boot_id() -> bytes:
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_bytes()
    except OSError:
        return os.urandom(16)  # Assume that the machine has restarted.
