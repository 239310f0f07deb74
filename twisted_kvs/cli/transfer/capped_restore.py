"""
Restores backups into a cluster that may have a cap.

A backup is a log in the order of the change feed, where a value may precede the deletes
that made room for it.  To replay it would exceed the cap, and evict other keys.

Invariant: the data first shrinks, and then grows to its final size.  So all deletes
come first, and each key gets only its last value.  If old and new values may not fit
together, the old ones are deleted first, too.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from functools import partial
from itertools import chain
from tempfile import SpooledTemporaryFile
from typing import IO

from twisted_kvs.client import Client, KVSError
from twisted_kvs.client.copying import expiries
from twisted_kvs.client.results import Loaded
from twisted_kvs.core.errors import BadRequest, Forbidden
from twisted_kvs.web.bulk_lines import LINE_BYTES_MAX, LineSplitter

from .backup_files import PIECE_BYTES, BackupChain, is_increment_head, is_reset
from .backup_index import SKIPPED, indexed
from .resumed_loads import SECTION_BYTES, Load, continued
from .target_status import TargetStatus

SKEW_S = 5.0
"""A value that expires this soon is not missed: a node's clock may be ahead."""


@dataclass
class CappedRestore:
    """The restores of one import; errors have the line numbers of their input."""

    client: Client
    status: TargetStatus
    load: Load
    _: KW_ONLY
    keeps: bool
    """Whether ``load`` skips keys that have a value, and so deletes none."""
    warn: Callable[[str], object]
    missing: int = 0
    """How many keys were found to be gone after their restore."""

    def backups(
        self, read: Callable[[], Iterable[bytes]], prefix: str, *, is_full: bool
    ) -> Loaded:
        """
        Restore backups that continue each other.

        :param read: returns their lines from the first, in chunks of whole lines.
        :param is_full: False if they continue what the cluster has under ``prefix``.
        """
        with indexed(read()) as index:
            deletes = partial(index.deletes, time.time())
            deleted = self._delete(deletes(of_values=False))
            room = self.status.room_for(index.stored_bytes)
            if room.may_evict and not is_full:
                with _unless_unreadable():
                    index.expect(expiries(self.client, prefix))
            if room.is_taken and not self.keeps:
                self.warn(
                    "the cap may have no room for old and new values together: the "
                    "keys of the backup are deleted first, and return with the import"
                )
                self._delete(deletes(of_values=True))
            lines, written, skipped = self.load(index.current(read()))
            # The counts of evictions may be hidden, out of reach, or lost in a restart.
            if room.may_evict:
                with _unless_unreadable():
                    index.find(expiries(self.client, prefix))
                    self.missing += index.missing(time.time() + SKEW_S)
        return Loaded(lines, written + deleted, max(skipped - deleted, 0))

    def pipe(self, pieces: Iterable[bytes]) -> Loaded:
        """Restore the backups at the start of a pipe, and then lines as they arrive."""
        pipe, total = _Pipe(pieces), Loaded(0, 0, 0)
        while line := pipe.peek(waits=True):
            is_full = is_reset(line) and not total.lines
            if not (is_full or is_increment_head(line)):
                # A load would accept a reset as its first line.
                total = Loaded(total.lines - 1, total.written, total.skipped - 1)
                rest = chain([SKIPPED], pipe.rest())
                return continued(total, partial(self.load, rest))
            with SpooledTemporaryFile(SECTION_BYTES) as file:
                prefix, read = pipe.save_backups(file), partial(_whole_lines, file)
                restore = partial(self.backups, read, prefix, is_full=is_full)
                total = continued(total, restore)
        return total

    def _delete(self, pieces: Iterable[bytes]) -> int:
        try:
            return 0 if self.keeps else self.load(pieces).written
        except KVSError as error:
            if error.at is None:
                raise
            why = str(error).removeprefix(f"line {error.at}: ")
            raise type(error)(f"line 1: {why}", at=1) from None


def _unless_unreadable() -> suppress:
    # A token may only write.  Nodes before 0.3.0 refuse the query, but have no cap.
    return suppress(Forbidden, BadRequest)


class _Pipe:
    """Chunks, of which an empty one is a pause, with a look at their next line."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces, self._splitter = iter(pieces), LineSplitter()
        self._lines = deque[bytes]()

    def peek(self, *, waits: bool) -> bytes:
        """Return the next line; empty at the end, and at a pause unless it waits."""
        while not self._lines:
            piece = next(self._pieces, None)
            # The node refuses such a long line, and so ends the import.
            if piece is None or self._splitter.begun_bytes > 2 * LINE_BYTES_MAX:
                self._lines.extend(self._splitter.end())
                self._pieces, self._splitter = iter(()), LineSplitter()
                break
            if piece:
                self._lines.extend(self._splitter.feed(piece))
            elif not waits:
                break
        return self._lines[0] + b"\n" if self._lines else b""

    def save_backups(self, file: IO[bytes]) -> str:
        """Move backups to a file while they follow at once; return their key prefix."""
        backups = BackupChain()
        while line := self.peek(waits=not backups.is_complete):
            if backups.is_complete and line.strip() and not is_increment_head(line):
                break
            try:
                file.write(line)
            except OSError as error:
                raise KVSError(
                    f"cannot keep standard input until its backup ends: {error}; set "
                    "TMPDIR to a directory with room, or name a file"
                ) from None
            backups.take(self._lines.popleft())
        return backups.prefix

    def rest(self) -> Iterator[bytes]:
        yield b"\n".join([*self._lines, b"".join(self._splitter.end())])
        yield from self._pieces


def _whole_lines(file: IO[bytes]) -> Iterator[bytes]:
    file.seek(0)
    while lines := file.readlines(PIECE_BYTES):
        yield b"".join(lines)
