"""Saves the beginning of a pipe, so that an import can read it several times."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from io import BytesIO
from tempfile import TemporaryFile
from typing import IO

from twisted_kvs.transfer.backups.files import (
    PIECE_BYTES,
    BackupChain,
    is_increment_header,
)
from twisted_kvs.web.bulk.lines import LINE_BYTES_MAX, LineSplitter

from .resumed_loads import LOAD_BYTES


class Pipe:
    """The chunks of a pipe, with a peek at the next line; an empty chunk is a pause."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces, self._splitter = iter(pieces), LineSplitter()
        self._lines = deque[bytes]()
        self._is_closed = False

    @property
    def has_ended(self) -> bool:
        """Whether it is known that no line follows."""
        return self._is_closed and not self._lines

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
                self._is_closed = True
                break
            if piece:
                self._lines.extend(self._splitter.feed(piece))
            elif not should_wait:
                break
        return self._lines[0] + b"\n" if self._lines else b""

    def save_backups(self, spool: Spool) -> str:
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

    def save_until_pause(self, spool: Spool) -> None:
        """Spool lines that belong to no backup, and so have no known end."""
        while (line := self.peek(should_wait=False)) and not spool.error:
            spool.write(line)
            self._lines.popleft()

    def remaining(self) -> Iterator[bytes]:
        yield b"\n".join([*self._lines, b"".join(self._splitter.end())])
        yield from self._pieces


class Spool:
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
