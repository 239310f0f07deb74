"""
The file that lets uncommitted writes survive ``kill -9`` (R55).

It is never synced, so a power cut may leave any of its pages.  The checksum of each
record continues that of the one before.  So a reader finds the first records of one
pass over the file, without a gap, and nothing of another store.
"""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from pathlib import Path
from zlib import crc32

import msgspec

from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.core.versions import Version

JOURNAL_FILE = "kvs.journal"
JOURNAL_BYTES_MAX = 8 * 2**20
"""The file begins anew only when all of its records are committed.  Under steady load,
writes wait once for that when it has this size."""
_HEAD = struct.Struct("<II")
"""The length of a record, and its checksum."""


class JournalRecord(msgspec.Struct, array_like=True, gc=False):
    """Whole batches of versions, in the order in which the replica has applied them."""

    lamport: int
    versions: list[Version]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(JournalRecord).decode


class Journal:
    """The journal of a store; use it only while the data directory is locked."""

    def __init__(self, directory: Path, store_id: str) -> None:
        """:raises StoreRefused: if the file exists, and cannot be read."""
        self.path = directory / JOURNAL_FILE
        self._seed = self._checksum = crc32(store_id.encode())
        self._descriptor: int | None = None
        self.size = 0
        self.left = JournalRecord(0, [])
        """All records that the last process has left, as one."""
        try:
            data = self.path.read_bytes()
            while (start := self.size + _HEAD.size) < len(data):
                length, checksum = _HEAD.unpack_from(data, self.size)
                body = data[start : start + length]
                if (
                    not 0 < length == len(body)
                    or crc32(body, self._checksum) != checksum
                ):
                    break
                record = _decode(body)
                self.left.lamport = record.lamport
                self.left.versions += record.versions
                self.size, self._checksum = start + length, checksum
        except FileNotFoundError:
            pass
        except (OSError, msgspec.MsgspecError) as error:
            raise StoreRefused(f"{self.path}: cannot be read: {error}") from error

    @property
    def is_full(self) -> bool:
        return self.size >= JOURNAL_BYTES_MAX

    def append(self, record: JournalRecord) -> None:
        """:raises OSError: if the record is not stored; the next one overwrites it."""
        body = _encode(record)
        checksum = crc32(body, self._checksum)
        self.size = self._write(_HEAD.pack(len(body), checksum) + body, self.size)
        self._checksum = checksum

    def _write(self, data: bytes, at: int) -> int:
        if self._descriptor is None:
            self._descriptor = os.open(self.path, os.O_WRONLY | os.O_CREAT, 0o600)
        while data:
            written = os.pwrite(self._descriptor, data, at)
            data, at = data[written:], at + written
        return at

    def clear(self) -> None:
        """Drop all records, which must be committed."""
        if self.size:
            self.size, self._checksum, self.left = 0, self._seed, JournalRecord(0, [])
            # To truncate the file could wait for a sync.  Old records do no harm.
            with suppress(OSError):
                self._write(bytes(_HEAD.size), 0)

    def close(self) -> None:
        """Close the file, and remove it if it has no records."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
        if not self.size:
            with suppress(OSError):
                self.path.unlink()
