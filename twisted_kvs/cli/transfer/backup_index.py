"""
Finds the last value of each key in the lines of backups, with bounded memory.

A line is *obsolete* if a later one replaces or deletes its key.  The index ends before
the first line that it cannot read: a node refuses that line, so no later one counts.
"""

from __future__ import annotations

import math
from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from io import BytesIO
from itertools import chain, count, islice
from typing import Literal

import apsw
import msgspec

from twisted_kvs.client import KVSError
from twisted_kvs.core.databases import DATABASES

CACHE_KIB = 32 * 1024
"""A larger index goes to a temporary file."""
SKIPPED = b'{"type":"checkpoint"}\n'
"""A line that nodes skip.  It keeps the numbers of the other lines, for errors."""
_ITEM_BYTES = 80
"""More than a CRDT stores beside the content of an item."""
_DELETES_AT_ONCE = 1000


class _IndexedLine(msgspec.Struct, gc=False, omit_defaults=True):
    type: Literal["", "key", "checkpoint", "reset"] = ""
    db: int = 0
    key: str | None = None
    key_base64: bytes | None = None
    kind: str = ""
    offset: int = 0
    expires: str = ""
    deleted: bool = False


_decode = msgspec.json.Decoder(_IndexedLine).decode


@contextmanager
def indexed(pieces: Iterable[bytes]) -> Iterator[BackupIndex]:
    """Yield the index of chunks of whole lines."""
    try:
        # Without a name, SQLite uses a private file that no crash leaves behind.
        with closing(apsw.Connection("")) as connection:
            yield BackupIndex(connection, pieces)
    except (apsw.FullError, apsw.IOError, apsw.CantOpenError) as error:
        raise KVSError(
            f"cannot write the index of the backup: {error}; set TMPDIR to a directory "
            "with room"
        ) from None


class BackupIndex:
    """The keys of some backups.  Times are seconds of the wall clock."""

    def __init__(self, connection: apsw.Connection, pieces: Iterable[bytes]) -> None:
        self._execute, self._insert = connection.execute, connection.executemany
        self._execute(
            f"PRAGMA cache_size = -{CACHE_KIB}; BEGIN; CREATE TABLE found (db, name);"
            "CREATE TABLE line "
            "(number INTEGER PRIMARY KEY, first INT, db, name, ends, size)"
        )
        self._insert("INSERT INTO line VALUES (?, ?, ?, ?, ?, ?)", _rows(pieces))
        self._execute(
            "CREATE TABLE last AS SELECT db, name, CAST(max(first) AS INT) AS first, "
            "ends FROM line GROUP BY db, name;"
            "CREATE UNIQUE INDEX names ON last (db, name);"
            "CREATE INDEX firsts ON last (first)"
        )
        self.stored_bytes: float = self._execute(
            "SELECT total(size) FROM line WHERE first IN (SELECT first FROM last)"
        ).get
        """A generous estimate of what the last values count for a cap."""

    def current(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the indexed chunks with ``SKIPPED`` in place of each obsolete line."""
        obsolete = self._execute(
            "SELECT number FROM line WHERE first NOT IN (SELECT first FROM last) "
            "ORDER BY number"
        )
        numbers, due = count(1), next(obsolete, None)
        for piece in pieces:
            lines = BytesIO(piece).readlines()
            for at in range(len(lines)):
                if (next(numbers),) == due:
                    lines[at], due = SKIPPED, next(obsolete, None)
            yield b"".join(lines)

    def deletes(self, now: float, *, of_values: bool) -> Iterator[bytes]:
        """Yield lines that delete the keys that end with a value, or without one."""
        keys = self._execute(
            "SELECT db, name FROM last WHERE first AND (ends > ?) = ?", (now, of_values)
        )
        while some := [_delete(*key) for key in islice(keys, _DELETES_AT_ONCE)]:
            yield b"".join(some)

    def expect(self, keys: Iterable[tuple[int, bytes, float]]) -> None:
        """Let ``missing`` count these keys too, each until its expiry."""
        self._insert("INSERT OR IGNORE INTO last VALUES (?, ?, 0, ?)", keys)

    def find(self, keys: Iterable[tuple[int, bytes, float]]) -> None:
        """Note that these keys have a value after the restore."""
        self._insert("INSERT INTO found VALUES (?, ?)", (key[:2] for key in keys))

    def missing(self, now: float) -> int:
        """Return how many keys should have a value, and were not found."""
        missing: int = self._execute(
            "SELECT count(*) FROM (SELECT db, name FROM last WHERE ends > ? "
            "EXCEPT SELECT db, name FROM found)",
            (now,),
        ).get
        return missing


def _rows(pieces: Iterable[bytes]) -> Iterator[tuple[int, int, int, bytes, float, int]]:
    first, key = 0, None
    for number, text in enumerate(chain.from_iterable(map(BytesIO, pieces)), 1):
        try:
            line = _decode(text.removeprefix(BOM_UTF8).strip() or SKIPPED)
            ends = 0 if line.deleted else float(line.expires or math.inf)
        except (msgspec.MsgspecError, ValueError, RecursionError):
            return
        if line.type == "checkpoint" or (line.type, number) == ("reset", 1):
            continue
        name = line.key_base64 if line.key is None else line.key.encode()
        if name is None or not 0 <= line.db < DATABASES:
            return
        if not line.offset:
            first, key = number, (line.db, name)
        elif key != (line.db, name):
            return
        size = len(text) + (_ITEM_BYTES * text.count(b",") if line.kind else 0)
        yield number, first, line.db, name, ends, size


def _delete(db: int, name: bytes) -> bytes:
    try:
        line = _IndexedLine("key", db, key=name.decode(), deleted=True)
    except UnicodeError:
        line = _IndexedLine("key", db, key_base64=name, deleted=True)
    return msgspec.json.encode(line) + b"\n"
