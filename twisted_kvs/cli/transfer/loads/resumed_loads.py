"""
Sends a bulk load again if its node stalls, restarts or drops the connection.

The lines go in *sections*, each a load of its own, which is kept until its answer.  To
send a section twice does no harm, since it has all lines of each of its values, and the
first one replaces the key.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from tempfile import SpooledTemporaryFile
from typing import IO, TypeAlias

from twisted_kvs import clock
from twisted_kvs.cli.transfer.backups.files import PIECE_BYTES
from twisted_kvs.client import KVSError
from twisted_kvs.client.results import Loaded

SECTION_BYTES = 32 * 2**20
"""A section ends with the value that reaches this size.  One of twice the size goes
from memory to a temporary file."""
RETRY_S, PAUSE_S = 30.0, 1.0
"""For how long after its first failure a section is sent again, and how often."""
_CONTINUES = re.compile(rb'"offset"|"reset"')
"""Matches each line that must not be the first of a load, and some others."""

Load: TypeAlias = Callable[[Iterable[bytes]], Loaded]


def load_patiently(
    load: Load, pieces: Iterable[bytes], *, keeps: bool, warn: Callable[[str], object]
) -> Loaded:
    """
    Bulk-load chunks of lines as ``load`` does, and outlast a node that fails.

    :param keeps: whether ``load`` skips keys that have a value.  It would skip the rest
        of a value that was begun, so a section with one is not sent again.
    """
    sections, total = _Sections(pieces), Loaded(0, 0, 0)
    while not sections.has_ended:
        with SpooledTemporaryFile(2 * SECTION_BYTES) as sent:
            section = _Section(sections.next(), sent)
            total = continued(total, partial(_send, load, section, keeps, warn))
    return total


def continued(total: Loaded, load: Callable[[], Loaded]) -> Loaded:
    """Run a further load; its counts, or the line of its error, add to ``total``."""
    try:
        return Loaded(*map(sum, zip(total, load(), strict=True)))
    except KVSError as error:
        if error.at is None or not total.lines:
            raise
        at, why = error.at + total.lines, str(error).partition(": ")[2]
        raise type(error)(f"line {at}: {why}", at=at) from None


class _Sections:
    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces, self._rest = iter(pieces), b""
        self.has_ended = False

    def next(self) -> Iterator[bytes]:
        """Yield the chunks of the next section."""
        size, begun = 0, bytearray(self._rest)
        for piece in self._pieces:
            begun += piece
            if size < SECTION_BYTES:
                size, piece, begun = size + len(begun), bytes(begun), bytearray()
                yield piece
                continue
            # The first line break ends a line whose beginning is already sent.
            start = begun.find(b"\n") + 1 if b"\n" in piece else 0
            while start and (end := begun.find(b"\n", start) + 1):
                if (
                    not _CONTINUES.search(begun, start, end)
                    and begun[start:end].strip()
                ):
                    self._rest = bytes(begun[start:])
                    yield bytes(begun[:start])
                    return
                start = end
            keep = max(start - 1, 0) if len(begun) < 2 * SECTION_BYTES else len(begun)
            yield bytes(begun[:keep])
            del begun[:keep]
        self.has_ended = True
        yield bytes(begun)


class _Section:
    """Chunks that can be read again from the first."""

    def __init__(self, pieces: Iterator[bytes], sent: IO[bytes]) -> None:
        self._pieces, self._sent = pieces, sent
        self.has_parts = self.has_failed = False
        """Whether a value may have several lines; whether the input has raised."""

    def __iter__(self) -> Iterator[bytes]:
        self._sent.seek(0)
        return chain(iter(partial(self._sent.read, PIECE_BYTES), b""), self._new())

    def _new(self) -> Iterator[bytes]:
        tail = b""
        while True:
            self.has_failed = True
            piece = next(self._pieces, None)
            self.has_failed = False
            if piece is None:
                return
            self._sent.write(piece)
            self.has_parts |= b'"kind"' in tail + piece
            tail = (tail + piece)[-8:]
            yield piece


def _send(
    load: Load, section: _Section, keeps: bool, warn: Callable[[str], object]
) -> Loaded:
    until: float | None = None
    while True:
        try:
            return load(section)
        except KVSError as error:
            is_unsafe = section.has_failed or (keeps and section.has_parts)
            if error.status not in (503, 504) or is_unsafe:
                raise
            if until is None:
                until = clock.seconds() + RETRY_S
                warn(f"{error}; trying again for {RETRY_S:g} s")
            if clock.seconds() > until:
                raise
            time.sleep(PAUSE_S)
