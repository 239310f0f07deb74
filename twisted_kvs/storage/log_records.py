"""
The records of a store's log, and what a start recovers from them.

A record holds a commit, and names the checksum of the record before it.  So whichever
pages survive a power cut, a start reads the records from the log's beginning, and stops
at the first gap.  Release 0.8.0 has also put the records of the journal here.

A record also says how many commits were durable when it was written.  A valid record
that names more commits than a start can recover proves damage.  Without such a record,
an invalid one is the torn end of the log, which no client was told of.

Rule: R62, the log.
"""

from __future__ import annotations

import shlex
import struct
from collections.abc import Iterator
from hashlib import blake2b
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from twisted_kvs.core.errors import CommitsMissing

from .faults import read_file
from .journal import JournalRecord
from .progress import LastProgress

LOG_FILE = "kvs.commits"
"""
The name does not end with ``.log``: tools rotate such files, and backups skip them.
"""
_START = struct.Struct("<8sI")
"""The store's ``magic``, and the checksum of the rest of the record."""
_HEADER = struct.Struct("<IQ?I")
"""The first three fields of a ``LogRecord``, and the length of its body."""


class LogRecord(NamedTuple):
    """A commit, or an encoded ``JournalRecord``."""

    previous: int
    """The checksum of the record before this one; 0 for the first."""
    serial: int
    """How many commits were durable when this record was written."""
    is_commit: bool
    body: bytes

    def encode(self, magic: bytes) -> tuple[bytes, int]:
        """Return the bytes of the record, and its checksum."""
        checked = _HEADER.pack(*self[:3], len(self.body)) + self.body
        return _START.pack(magic, checksum := crc32(checked)) + checked, checksum


def magic_of(store_id: str) -> bytes:
    """Return the first bytes of a store's records; no client can guess them."""
    return blake2b(store_id.encode(), digest_size=8).digest()


class LogContents:
    """
    The records that the last process has left in the log; reading changes no file.
    """

    def __init__(self, directory: Path, store_id: str, stored_serial: int) -> None:
        """
        :param stored_serial: the number of commits in the database.
        :raises StoreRefused: if the log cannot be read.
        """
        self.path = directory / LOG_FILE
        self.commits: list[bytes] = []
        """The commits that the database does not have yet."""
        self.serial = self._named_serial = self._stored_serial = stored_serial
        """How many commits the database and the log have together."""
        self.journaled = JournalRecord(0, [])
        """The journal of release 0.8.0, as one record; some writes may be committed."""
        self.size = self.checksum = 0
        """Where the readable records end, and the checksum of the last one."""
        self._has_gap = False
        data = read_file(self.path)
        self.file_bytes, self.used_bytes = len(data), len(data.rstrip(b"\0"))
        for start, end, checksum, record in _valid_records(data, magic_of(store_id)):
            self._named_serial = max(self._named_serial, record.serial)
            if (start, record.previous) != (self.size, self.checksum):
                continue
            if record.serial > self.serial:
                self._has_gap = True  # The database lacks commits before this one.
                continue
            self.size, self.checksum = end, checksum
            if not record.is_commit:
                self.journaled.extend(record.body, self.path)
            elif record.serial == self.serial:
                self.commits.append(record.body)
                self.serial += 1

    @property
    def journal_bytes(self) -> int:
        """The size of the log if release 0.8.0 has used it as its journal, or 0."""
        return self.size if self.journaled.versions else 0

    def count_missing(self, written: LastProgress) -> int:
        """
        Return how many durable commits the store lacks at least.

        :param written: what the progress file says.
        """
        durable = max(self._named_serial, written.stored_serial, written.logged_serial)
        return max(0, durable - self.serial)

    def check(self, written: LastProgress, wal: Path) -> None:
        """
        :param wal: the path of the WAL.
        :raises CommitsMissing: if commits are missing; it names the damaged file.
        """
        if missing := self.count_missing(written):
            is_in_wal = self._has_gap or self._stored_serial < written.stored_serial
            path = wal if is_in_wal else self.path
            raise CommitsMissing(
                f"{path}: {'damaged' if path.exists() else 'missing'}: the store lacks "
                f"at least its last {missing} commits, which may have been "
                "acknowledged. The disk has failed, or the files were copied while the "
                "node ran. Remove no file; this command keeps all earlier commits, and "
                f"says how to go on: kvs rescue {shlex.quote(str(path.parent))}"
            )


def _valid_records(
    data: bytes, magic: bytes
) -> Iterator[tuple[int, int, int, LogRecord]]:
    """Yield start, end, checksum and content of each valid record, even after gaps."""
    start = data.find(magic)
    while 0 <= start <= len(data) - _START.size - _HEADER.size:
        _, checksum = _START.unpack_from(data, start)
        header = start + _START.size
        previous, serial, is_commit, length = _HEADER.unpack_from(data, header)
        body = data[header + _HEADER.size : header + _HEADER.size + length]
        end = header + _HEADER.size + length
        if crc32(data[header:end]) == checksum:
            yield start, end, checksum, LogRecord(previous, serial, is_commit, body)
        start = data.find(magic, start + 1)
