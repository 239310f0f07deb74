"""
The file that lets uncommitted writes survive ``kill -9`` (R55).

It is never synced, so a power cut may leave any of its pages.  The checksum of each
record continues that of the one before.  So a reader finds the first records of one
pass over the file, without a gap, and nothing of another store.

Rule: R55, early answers.
"""

from __future__ import annotations

import os
import secrets
import shutil
import struct
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from zlib import crc32

import msgspec
from twisted.logger import Logger

from twisted_kvs.core.causality import as_dict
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


_encode = msgspec.msgpack.Encoder(enc_hook=as_dict).encode
_decode = msgspec.msgpack.Decoder(JournalRecord).decode


class Journal:
    """The journal of a store; use it only while the data directory is locked."""

    _log = Logger()

    def __init__(
        self,
        directory: Path,
        store_id: str,
        *,
        on_size: Callable[[int], None] = lambda size: None,
    ) -> None:
        """
        :param on_size: told how many bytes of records the file has at least.
        :raises StoreRefused: if the file exists, and cannot be read.
        """
        self._on_size = on_size
        self.path = directory / JOURNAL_FILE
        self._seed = self._checksum = crc32(store_id.encode())
        self._descriptor: int | None = None
        self.size = self._used = 0
        """The bytes of the records, and up to where the file may hold values."""
        self.left = JournalRecord(0, [])
        """All records that the last process has left, as one."""
        try:
            data = self.path.read_bytes()
            self._used = len(data)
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

    def expect(self, size: int) -> None:
        """Log the loss, and copy the file, if it has fewer bytes of records."""
        if self.size < size:
            kept = self.path.with_name(
                f"{self.path.name}.damaged-{secrets.token_hex(4)}"
            )
            try:
                copy = f"{shutil.copy(self.path, kept)} is a copy, for you to remove"
            except FileNotFoundError:
                copy = "there is no file to keep"
            except OSError as error:
                with suppress(OSError):
                    kept.unlink()
                raise StoreRefused(
                    f"{self.path}: damaged, and cannot be copied ({error.strerror}); "
                    "move it away to start without the last early answers"
                ) from error
            self._log.error(
                "{path} is damaged or missing: {found} of {size} bytes could be read, "
                "so the last Redis writes that this node has acknowledged may be lost; "
                "{copy}. Check the disk",
                path=self.path,
                found=self.size,
                size=size,
                copy=copy,
            )
        self._on_size(self.size)

    @property
    def is_full(self) -> bool:
        return self.size >= JOURNAL_BYTES_MAX

    def append(self, record: JournalRecord) -> None:
        """:raises OSError: if the record is not stored; the next one overwrites it."""
        body = _encode(record)
        checksum = crc32(body, self._checksum)
        self.size = self._write(_HEAD.pack(len(body), checksum) + body, self.size)
        self._checksum = checksum
        self._on_size(self.size)

    def _write(self, data: bytes, at: int) -> int:
        if self._descriptor is None:
            self._descriptor = os.open(self.path, os.O_WRONLY | os.O_CREAT, 0o600)
        while data:
            written = os.pwrite(self._descriptor, data, at)
            data, at = data[written:], at + written
            if at > self._used:
                self._used = at
        return at

    def clear(self) -> None:
        """Erase all records, which must be committed."""
        if self._used:
            self._on_size(0)
            self.size, self._checksum, self.left = 0, self._seed, JournalRecord(0, [])
            # To truncate the file could wait for a sync.
            with suppress(OSError):
                self._write(bytes(self._used), 0)
                self._used = 0

    def close(self) -> None:
        """Close the file, and remove it if it has no records."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
        if not self.size:
            with suppress(OSError):
                self.path.unlink()
