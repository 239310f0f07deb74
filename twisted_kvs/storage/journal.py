"""
The journal of a store: the writes of early answers, until they are committed.

With ``KVS_REDIS_COMMIT_MS=50`` a client gets ``OK`` for ``SET k v`` before the commit.
If the process is killed in these 50 ms, the write must not be lost.  So the event loop
first appends it to ``kvs.journal``, which the next start reads.

No thread ever syncs this file, and that is why it is apart from the log.  btrfs locks a
file while it syncs it.  An append to the log would wait for the store's thread, and a
stalled disk would freeze reads, health checks and gossip.

A record's checksum continues that of the record before it.  So whichever pages survive
a power cut, a start reads the records from the beginning, and stops at the first gap.

Invariant: when all early answers are committed, the journal is overwritten with zeros,
so that it keeps no deleted value.

``tests.slow.storage.test_journal`` plays the cases.

Rule: R55, early answers.
"""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from pathlib import Path
from zlib import crc32

import msgspec
from twisted.logger import Logger

from twisted_kvs.core.causality import as_dict
from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.core.versions import Version

from .faults import keep_copy, read_file, write_at
from .progress import PROGRESS_FILE, Progress

JOURNAL_FILE = "kvs.journal"
_HEADER = struct.Struct("<II")
"""The length of a record's body, and its checksum."""


class JournalRecord(msgspec.Struct, array_like=True, gc=False):
    """Whole batches of versions, in the order in which the replica has applied them."""

    lamport: int
    versions: list[Version]

    def extend(self, body: bytes, path: Path) -> None:
        """
        Append the writes of an encoded record.

        :raises StoreRefused: if it cannot be decoded; the message names ``path``.
        """
        try:
            record = _decode_record(body)
        except msgspec.MsgspecError as error:
            raise StoreRefused(f"{path}: cannot be read: {error}") from error
        self.lamport = record.lamport
        self.versions += record.versions


encode_record = msgspec.msgpack.Encoder(enc_hook=as_dict).encode
_decode_record = msgspec.msgpack.Decoder(JournalRecord).decode


class Journal:
    """Writes the journal, on the reactor's thread, while the directory is locked."""

    _logger = Logger()

    def __init__(self, directory: Path, store_id: str) -> None:
        """
        Read what the last process has left; nothing is written before ``open``.

        :raises StoreRefused: if the file cannot be read.
        """
        self.path = directory / JOURNAL_FILE
        self._progress = Progress(directory, store_id)
        self._descriptor: int | None = None
        self._checksum = self._first_checksum = crc32(store_id.encode())
        self.recovered = JournalRecord(0, [])
        """The writes that the file has, as one record; some may be committed."""
        self.size = 0
        """Where the next record begins."""
        data = read_file(self.path)
        self._used_bytes = len(data.rstrip(b"\0"))
        """The offset up to which the file may hold values."""
        while (start := self.size + _HEADER.size) < len(data):
            length, checksum = _HEADER.unpack_from(data, self.size)
            body = data[start : start + length]
            if not 0 < length == len(body) or crc32(body, self._checksum) != checksum:
                break
            self.recovered.extend(body, self.path)
            self.size, self._checksum = start + length, checksum

    def open(self, logged_bytes: int = 0) -> None:
        """
        Begin to write, and report an error if the writes of early answers are lost.

        :param logged_bytes: the size of the log, if release 0.8.0 has left its early
            answers there.
        :raises StoreRefused: if the file is damaged, and cannot be copied.
        """
        expected = self._progress.left.journal_bytes
        if (found := max(self.size, logged_bytes)) < expected:
            self._report_loss(found, expected)
        self._progress.open()
        self._progress.journal_ends_at(found)

    def _report_loss(self, found: int, expected: int) -> None:
        try:
            copy = f"{keep_copy(self.path)} is a copy, for you to remove"
        except FileNotFoundError:
            copy = "there is no file to keep"
        except OSError as error:
            raise StoreRefused(
                f"{self.path}: damaged, and cannot be copied ({error.strerror}); make "
                f"room, or remove {PROGRESS_FILE}: the node then starts without the "
                "early answers behind the damage, and loses nothing else"
            ) from error
        self._logger.error(
            "{path} is damaged or missing: {found} of {size} bytes could be read, "
            "so the last Redis writes that this node has acknowledged may be lost; "
            "{copy}. Check the disk",
            path=self.path,
            found=found,
            size=expected,
            copy=copy,
        )

    def create(self) -> None:
        """Create the file before the node serves: that may wait for the disk."""
        with suppress(OSError):  # The first ``append`` tries again.
            self._opened()

    def _opened(self) -> int:
        if self._descriptor is None:
            self._descriptor = os.open(self.path, os.O_RDWR | os.O_CREAT, 0o600)
        return self._descriptor

    def append(self, record: JournalRecord) -> None:
        """:raises OSError: if the record is not stored; the next one overwrites it."""
        body = encode_record(record)
        checksum = crc32(body, self._checksum)
        end = self.size + _HEADER.size + len(body)
        self._used_bytes = max(self._used_bytes, end)
        try:
            self._write(_HEADER.pack(len(body), checksum) + body, self.size)
        except OSError:
            # Erase the record's start: the zeros in the file might complete it.
            with suppress(OSError):
                self._write(bytes(_HEADER.size), self.size)
            raise
        self.size, self._checksum = end, checksum
        self._progress.journal_ends_at(end)

    def _write(self, data: bytes, at: int) -> None:
        write_at(self._opened(), data, at)

    def release(self) -> None:
        """Begin anew, because the writes of all early answers are committed."""
        self._progress.journal_ends_at(0)
        self.size, self._checksum = 0, self._first_checksum
        if self._used_bytes:
            with suppress(OSError):
                self._write(bytes(self._used_bytes), 0)
                self._used_bytes = 0
                if not os.fstat(self._opened()).st_nlink:
                    self._close_file()  # It was removed, so no start would find it.

    def close(self, *, is_complete: bool = False) -> None:
        """:param is_complete: whether to remove the file, unless it has writes."""
        self._close_file()
        self._progress.close()
        if is_complete and not self.size:
            with suppress(OSError):
                self.path.unlink()

    def _close_file(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)
