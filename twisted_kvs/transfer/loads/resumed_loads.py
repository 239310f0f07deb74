"""
Sends a bulk load again if its node stalls, restarts or drops the connection.

The lines are split into several bulk loads, and each load is buffered until its answer.
Sending a load twice does no harm: it has all lines of each of its values, and a value's
first line replaces the key.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from tempfile import SpooledTemporaryFile
from typing import IO, TypeAlias

from twisted_kvs.client import KVSError
from twisted_kvs.client.results import Loaded
from twisted_kvs.runtime import clock
from twisted_kvs.transfer.backups.files import PIECE_BYTES

LOAD_BYTES = 32 * 2**20
"""A bulk load ends with the value that reaches this size.  A load is buffered in memory
up to twice this size, and beyond that in a temporary file."""
RETRY_S, PAUSE_S = 30.0, 1.0
"""For how long after its first failure a load is sent again, and how often."""
_CONTINUATION = re.compile(rb'"offset"|"reset"')
"""
Matches the lines with which a load must not begin: a later part of a value, and a
reset.  It may also match other lines, which only makes a load longer.
"""

Load: TypeAlias = Callable[[Iterable[bytes]], Loaded]
Warn: TypeAlias = Callable[[str], object]


def load_with_retries(
    load: Load, pieces: Iterable[bytes], *, only_new: bool, warn: Warn
) -> Loaded:
    """
    Bulk-load chunks of lines as ``load`` does, and outlast a node that fails.

    :param only_new: whether ``load`` skips keys that have a value.  If so, a load that
        may have a value of several lines is not sent again: the retry would skip the
        rest of a partly written value.
    """
    splitter, total = _LoadSplitter(pieces), Loaded(0, 0, 0)
    while not splitter.has_ended:
        with SpooledTemporaryFile(2 * LOAD_BYTES) as file:
            replayable = _ReplayableLoad(splitter.next(), file)
            total = add_load(total, partial(_send, load, replayable, only_new, warn))
    return total


def add_load(total: Loaded, load: Callable[[], Loaded]) -> Loaded:
    """
    Run a further load, and add its counts to ``total``.  An error gets its line number
    in the whole input.
    """
    try:
        return Loaded(*map(sum, zip(total, load(), strict=True)))
    except KVSError as error:
        if error.at is None or not total.lines:
            raise
        at, why = error.at + total.lines, str(error).partition(": ")[2]
        raise type(error)(f"line {at}: {why}", at=at) from None


class _LoadSplitter:
    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces, self._carried_over = iter(pieces), b""
        self.has_ended = False

    def next(self) -> Iterator[bytes]:
        """Yield the chunks of the next bulk load."""
        size, buffer = 0, bytearray(self._carried_over)
        for piece in self._pieces:
            buffer += piece
            if size < LOAD_BYTES:
                size, piece, buffer = size + len(buffer), bytes(buffer), bytearray()
                yield piece
                continue
            # The first line break ends a line whose beginning is already sent.
            start = buffer.find(b"\n") + 1 if b"\n" in piece else 0
            while start and (end := buffer.find(b"\n", start) + 1):
                if (
                    not _CONTINUATION.search(buffer, start, end)
                    and buffer[start:end].strip()
                ):
                    self._carried_over = bytes(buffer[start:])
                    yield bytes(buffer[:start])
                    return
                start = end
            ready_bytes = (
                max(start - 1, 0) if len(buffer) < 2 * LOAD_BYTES else len(buffer)
            )
            yield bytes(buffer[:ready_bytes])
            del buffer[:ready_bytes]
        self.has_ended = True
        yield bytes(buffer)


class _ReplayableLoad:
    """The chunks of one load, buffered so that they can be sent again."""

    def __init__(self, pieces: Iterator[bytes], file: IO[bytes]) -> None:
        self._pieces, self._file = pieces, file
        self.has_parts = self.has_failed = False
        """``has_parts``: a value may have several lines.  ``has_failed``: reading the
        input has raised an error."""

    def __iter__(self) -> Iterator[bytes]:
        self._file.seek(0)
        return chain(iter(partial(self._file.read, PIECE_BYTES), b""), self._new())

    def _new(self) -> Iterator[bytes]:
        tail = b""
        while True:
            self.has_failed = True
            piece = next(self._pieces, None)
            self.has_failed = False
            if piece is None:
                return
            self._file.write(piece)
            self.has_parts |= b'"kind"' in tail + piece
            tail = (tail + piece)[-8:]
            yield piece


def _send(
    load: Load,
    replayable: _ReplayableLoad,
    only_new: bool,
    warn: Callable[[str], object],
) -> Loaded:
    until: float | None = None
    while True:
        try:
            return load(replayable)
        except KVSError as error:
            is_unsafe = replayable.has_failed or (only_new and replayable.has_parts)
            if error.status not in (503, 504) or is_unsafe:
                raise
            if until is None:
                until = clock.seconds() + RETRY_S
                warn(f"{error}; trying again for {RETRY_S:g} s")
            if clock.seconds() > until:
                raise
            time.sleep(PAUSE_S)
