"""
Keeps a node from starting silently without writes that it has acknowledged.

A node is killed, and the next start finds that the last record of ``kvs.commits`` (the
log of small commits) has a wrong checksum.  That can have two causes:

1. The crash has interrupted the write.  No client got an answer, and the node must
   start without that commit.
2. The commit was complete and acknowledged, and the disk has changed a byte since.
   If the node started, it would show the old value, and no message would say so.

The log looks the same in both cases.  To refuse every invalid end would keep a node
from starting after an ordinary crash.  SQLite has the same problem: it takes damage in
its write-ahead log for the end of that file.

So after each sync, the store writes the number of its commits into ``kvs.progress``.
In case 1 the start finds as many commits as that file names.  In case 2 it finds fewer,
refuses, and names ``kvs rescue``.  A progress file that is missing or damaged reads as
0, and raises no alarm.

The file is never synced, which would cost each commit a second sync.  It is exact after
``kill -9``.  After a power cut it is as old as the kernel's last write-back, usually up
to half a minute.  It is not mapped into memory: on a full copy-on-write file system, a
write to the mapping would kill the process.

Invariant: the file never names a commit that is not synced.  It also has the size of
the journal of early answers.  The journal is not synced, so that size counts only while
the machine has not restarted.

``Log`` and ``Journal`` write the file, and ``check_database`` compares it at a start.
The cases are ``test_torn_commit`` and ``test_damaged_file`` in
``storage/sqlite/test_files.py``.  Details:
``docs/internals/protocol/replication.md``.
"""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

PROGRESS_FILE = "kvs.progress"
_FIELD = struct.Struct("<QQ")
"""A number, and its XOR with a seed.  A field that is damaged, half written or has
another seed reads as 0."""


class LastProgress(NamedTuple):
    """How far the last process has got at least; a field is 0 if that is not known."""

    stored_serial: int
    """The number of commits in the database."""
    journal_bytes: int
    """Where the last record of the journal ends."""
    logged_serial: int
    """The number of all commits, up to the last one that went into the log."""


class Progress:
    """The progress file of a store; use it only while the data directory is locked."""

    def __init__(self, directory: Path, store_id: str) -> None:
        """Read the file; nothing is written before ``open``."""
        self.path = directory / PROGRESS_FILE
        self._seed = 1 + crc32(store_id.encode())
        self._boot_seed = self._seed | crc32(_boot_id()) << 32
        self._descriptor: int | None = None
        data = bytearray(3 * _FIELD.size)
        with suppress(OSError), self.path.open("rb") as file:
            file.readinto(data)
        seeds = self._seed, self._boot_seed, self._seed
        fields = zip(_FIELD.iter_unpack(data), seeds, strict=True)
        self.left = LastProgress(
            *[n if n ^ seed == xor else 0 for (n, xor), seed in fields]
        )

    def open(self) -> None:
        """Begin to write.  If the disk has no room for the file, go on without it."""
        if self._descriptor is None:
            with suppress(OSError):
                self._descriptor = os.open(self.path, os.O_WRONLY | os.O_CREAT, 0o600)

    def stored(self, serial: int) -> None:
        self._write(0, serial, self._seed)

    def journal_ends_at(self, size: int) -> None:
        self._write(_FIELD.size, size, self._boot_seed)

    def logged(self, serial: int) -> None:
        self._write(2 * _FIELD.size, serial, self._seed)

    def _write(self, at: int, number: int, seed: int) -> None:
        if self._descriptor is not None:
            with suppress(OSError):
                os.pwrite(self._descriptor, _FIELD.pack(number, number ^ seed), at)

    def remove(self) -> None:
        """Remove the file, because the database is closed and has all writes."""
        with suppress(OSError):
            self.path.unlink()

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
