"""
Restores backups into a cluster that may have a cap.

A backup is a log in the order of the change feed, where a value may precede the deletes
that made room for it.  Replaying it in that order could exceed the cap, and evict other
keys.

Invariant: only lines of the backups are sent, and only the last value or delete of each
key.  Their order lets the data first shrink, and then grow to its final size.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import KW_ONLY, dataclass
from functools import partial
from io import BytesIO
from itertools import chain
from tempfile import TemporaryFile
from typing import IO

from twisted_kvs.client import Client, KVSError, backup
from twisted_kvs.client.copying import expiries
from twisted_kvs.client.results import Loaded
from twisted_kvs.transfer.backups.files import (
    PIECE_BYTES,
    BackupChain,
    is_increment_header,
    is_reset,
)
from twisted_kvs.transfer.backups.index import (
    DISK_ERRORS,
    SKIPPED,
    BackupIndex,
    indexed,
)
from twisted_kvs.web.bulk.lines import LINE_BYTES_MAX, LineSplitter

from .resumed_loads import LOAD_BYTES, Load, add_load
from .target_status import TargetStatus

KEYS_GONE = (
    "keys are gone: clients have deleted them meanwhile, or a cap has evicted them"
)
EXPIRY_MARGIN_S = 5.0
"""A value that expires this soon does not count as missing: a node's clock may be
ahead."""


@dataclass
class CappedRestore:
    """Restores the backups of one import; errors name the lines of the input."""

    client: Client
    status: TargetStatus
    load: Load
    _: KW_ONLY
    only_new: bool
    """Whether ``load`` skips keys that have a value."""
    warn: Callable[[str], object]
    missing: int = 0
    """How many keys of the backups the cluster has lacked after their restore."""

    def backups(
        self, read: Callable[[], Iterable[bytes]], prefix: str, *, is_full: bool
    ) -> Loaded:
        """
        Restore backups that continue each other.

        :param read: returns all their lines anew at each call, in chunks of whole
            lines.
        :param is_full: False if they are incremental, and so change the keys that the
            cluster has under ``prefix``.
        """
        try:
            with indexed(read()) as index:
                room = self.status.room_for(index.stored_bytes)
                prefix = index.common_prefix(prefix)
                # Ignore failed reads: the access token may lack the right to read.
                if room.is_exceeded and not self.only_new:
                    with suppress(KVSError):
                        index.compare(
                            backup.export(self.client, prefix, warn=lambda _: None)
                        )
                if room.may_evict and not is_full:
                    with suppress(KVSError):
                        index.expect(expiries(self.client, prefix))
                loaded = self._load_phases(index, read)
                if room.may_evict:
                    self._count_missing(index, prefix)
                return loaded
        except DISK_ERRORS as error:
            self._warn_of_disk(error)
            return self.load(read())

    def pipe(self, pieces: Iterable[bytes]) -> Loaded:
        """Restore the backups at the start of a pipe, and then lines as they arrive."""
        pipe, total = _Pipe(pieces), Loaded(0, 0, 0)
        while line := pipe.peek(should_wait=True):
            is_full = is_reset(line) and not total.lines
            if not (is_full or is_increment_header(line)):
                return self._stream(total, pipe.remaining())
            with closing(_Spool()) as spool:
                prefix = pipe.save_backups(spool)
                if spool.error:
                    self._warn_of_disk(spool.error)
                    return self._stream(total, chain(spool.read(), pipe.remaining()))
                restore = partial(self.backups, spool.read, prefix, is_full=is_full)
                total = add_load(total, restore)
        return total

    def _stream(self, total: Loaded, remaining: Iterable[bytes]) -> Loaded:
        if total.lines:
            # Begin with a skipped line, or the load would accept a reset as line 1.
            total = Loaded(total.lines - 1, total.written, total.skipped - 1)
            remaining = chain([SKIPPED], remaining)
        return add_load(total, partial(self.load, remaining))

    def _load_phases(
        self, index: BackupIndex, read: Callable[[], Iterable[bytes]]
    ) -> Loaded:
        phases = index.phases(time.time())
        try:
            *first, last = [self.load(index.only(one, read())) for one in phases]
        except KVSError as error:
            if error.at is not None and error.at <= index.end:
                self.warn(
                    "lines are not written in their order, so earlier ones may be "
                    "missing, too; import all of them again"
                )
            raise
        written_earlier = sum(one.written for one in first)
        skipped = max(last.skipped - written_earlier, 0)
        return Loaded(last.lines, last.written + written_earlier, skipped)

    def _count_missing(self, index: BackupIndex, prefix: str) -> None:
        # List the keys, since the eviction counts are unreliable: they may be forbidden
        # to this client, out of reach, or lost in a restart.
        try:
            index.find(expiries(self.client, prefix))
            now = time.time() + EXPIRY_MARGIN_S
            self.missing += index.missing(now, restored=True)
            if others := index.missing(now, restored=False):
                self.warn(f"{others} {KEYS_GONE}")
        except (KVSError, *DISK_ERRORS) as error:
            self.warn(f"cannot check whether all keys are there: {error}")

    def _warn_of_disk(self, error: Exception) -> None:
        self.warn(
            f"cannot write to TMPDIR ({error}); all lines are written in their order, "
            "which needs more room if the cluster has a cap"
        )


class _Pipe:
    """The chunks of a pipe, with a peek at the next line; an empty chunk is a pause."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces, self._splitter = iter(pieces), LineSplitter()
        self._lines = deque[bytes]()

    def peek(self, *, should_wait: bool) -> bytes:
        """
        Return the next line; empty at the end, and at a pause unless ``should_wait``.
        """
        while not self._lines:
            piece = next(self._pieces, None)
            # Stop at an overlong line: the node refuses it, and so ends the import.
            if piece is None or self._splitter.partial_bytes > 2 * LINE_BYTES_MAX:
                self._lines.extend(self._splitter.end())
                self._pieces, self._splitter = iter(()), LineSplitter()
                break
            if piece:
                self._lines.extend(self._splitter.feed(piece))
            elif not should_wait:
                break
        return self._lines[0] + b"\n" if self._lines else b""

    def save_backups(self, spool: _Spool) -> str:
        """Spool the backups that arrive without a pause; return their key prefix."""
        backups = BackupChain()
        while line := self.peek(should_wait=not backups.is_complete):
            if backups.is_complete and line.strip() and not is_increment_header(line):
                break
            spool.write(line)
            backups.check_line(self._lines.popleft())
            if spool.error:
                break
        return backups.prefix

    def remaining(self) -> Iterator[bytes]:
        yield b"\n".join([*self._lines, b"".join(self._splitter.end())])
        yield from self._pieces


class _Spool:
    """
    Buffers lines in memory, and the overflow in a file.  A full disk loses no line.
    """

    def __init__(self) -> None:
        self._file: IO[bytes] = BytesIO()
        self._sizes: list[int] = []
        """The length of each chunk in the file."""
        self._chunks = deque([bytearray()])
        self.error: OSError | None = None

    def write(self, line: bytes) -> None:
        self._chunks[-1] += line
        if len(self._chunks[-1]) < PIECE_BYTES:
            return
        try:
            while sum(map(len, self._chunks)) > LOAD_BYTES:
                if not self._sizes:
                    self._file = TemporaryFile(buffering=0)  # noqa: SIM115 - see close
                remaining = bytes(self._chunks[0])
                while remaining:
                    remaining = remaining[self._file.write(remaining) :]
                self._sizes.append(len(self._chunks.popleft()))
        except OSError as error:
            self.error = error
        self._chunks.append(bytearray())

    def read(self) -> Iterator[bytes]:
        self._file.seek(0)
        yield from map(self._file.read, self._sizes)
        yield from map(bytes, self._chunks)

    def close(self) -> None:
        self._file.close()
