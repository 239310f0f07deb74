"""
Recognizes the values that an import writes, when an export of its target shows them.

An export may divide a large value into other lines than the input did, and list the
members of a set in another order.  So a value's digest is the sum of the digests of its
items.  A node writes each line atomically, so an import that breaks off leaves a value
as it is after some line.  Each line therefore has the digest of its value up to there.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from hashlib import blake2b
from os.path import commonprefix
from typing import NamedTuple

import apsw
from msgspec.msgpack import encode

from twisted_kvs.commands.collection_chunks import CollectionChunk
from twisted_kvs.commands.list_chunks import SequenceChunk, chunk_of
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.keys.databases import database_and_name
from twisted_kvs.core.keys.link_rules import RECORDS
from twisted_kvs.core.values import VALUE_BYTES_MAX
from twisted_kvs.transfer.backups.index import CACHE_KIB
from twisted_kvs.web.bulk.lines import (
    MOVED,
    KeyVersions,
    LineSplitter,
    check_line_nesting,
    parse_line,
)

LIBRARIES = -1
"""Stands for the database of a library of functions."""
EXPIRY_MARGIN_S = 60.0
"""A field that expires this soon is not compared, and such a key may be missing.  It
may expire between the reading of the input and that of the target."""


class LineValue(NamedTuple):
    """The value of a key or library after one line."""

    database: int
    name: bytes
    digest: int | None
    """None if the line deletes."""
    expires: int = 0
    """In microseconds since the epoch; 0: never."""
    etag: bytes = b""
    follows: int | None = None
    """If the line continues a value: the digest before this line."""
    functions: frozenset[str] = frozenset()
    """The functions of a library."""


class _LineReader:
    """Computes the ``LineValue`` of consecutive lines."""

    def __init__(self, soon_us: int) -> None:
        self._soon_us, self._last_id = soon_us, 0
        self._groups: set[bytes] = set()
        self._sum, self._digest = 0, 0

    def read(self, text: bytes) -> LineValue | None:
        """Return None for a line that writes nothing, or only the state of a link."""
        try:
            list(check_line_nesting(text))
            line = parse_line(text, first=True, value_bytes_max=VALUE_BYTES_MAX)
        except KVSError:
            return None  # The node reports it.
        if isinstance(line, Library):
            digest = _digest_of(line.raw(line.code)) if line.code else None
            functions = frozenset(one.name.lower() for one in line.functions)
            return LineValue(LIBRARIES, line.name.encode(), digest, functions=functions)
        if line is None or line.write.key.startswith(RECORDS):
            return None
        return self._key(line)

    def _key(self, line: KeyVersions) -> LineValue:
        write, follows = line.write, None
        if (chunk := chunk_of(write.value)) is None:
            digest = None if write.value is None else _digest_of(write.value)
        else:
            if chunk.before:
                follows = self._digest
            else:
                self._sum, self._last_id, self._groups = 0, 0, set()
            self._sum += sum(map(_digest_of, self._items(chunk)))
            self._digest = _digest_of([chunk.kind.name, f"{self._sum} {self._last_id}"])
            # A hash is gone when its last field has expired.
            digest = self._digest if self._sum or chunk.kind.is_sequence else 0
        database, name = database_and_name(write.key)
        return LineValue(database, name, digest, write.expires, line.etag, follows)

    def _items(self, chunk: SequenceChunk | CollectionChunk) -> Iterator[object]:
        if isinstance(chunk, CollectionChunk):
            for name, content in chunk.unexpired(self._soon_us).items.items():
                yield name, content, chunk.expiries.get(name)
            return
        self._last_id = max([self._last_id, chunk.last_id, *chunk.ids])
        yield from enumerate(chunk.contents, chunk.before)
        yield from map(str, chunk.ids)
        for name, group in chunk.groups:
            if name not in self._groups:
                self._groups.add(name)
                yield name, group.last
            for entry, pending in group.pending.items():
                yield name, entry, pending.consumer, pending.deliveries


def _digest_of(item: object) -> int:
    return int.from_bytes(blake2b(encode(item), digest_size=8).digest()) >> 1


def _lines(pieces: Iterable[bytes]) -> Iterator[bytes]:
    splitter = LineSplitter()
    for piece in pieces:
        yield from splitter.feed(piece)
    yield from splitter.end()


@contextmanager
def imported_values() -> Iterator[ImportedValues]:
    """Yield an empty index; its use may raise ``DISK_ERRORS``."""
    # Give no name: SQLite then uses a private file that no crash leaves behind.
    with closing(apsw.Connection("")) as connection:
        yield ImportedValues(connection)


class ImportedValues:
    """All values that the keys of an input have, after any of its lines."""

    def __init__(self, connection: apsw.Connection) -> None:
        self._execute = connection.execute
        self._execute(
            f"PRAGMA cache_size = -{CACHE_KIB}; BEGIN; "
            "CREATE TABLE lines (db, name, number, digest, expires, etag, is_earlier, "
            "is_found DEFAULT 0, PRIMARY KEY (db, name, number)) WITHOUT ROWID; "
            "CREATE TABLE beginnings (db, name, digest, PRIMARY KEY (db, name, digest))"
        )
        self._soon_us = int(10**6 * (time.time() + EXPIRY_MARGIN_S))
        self._count, self._functions = 0, set[str]()

    def read(self, pieces: Iterable[bytes]) -> Iterator[LineValue]:
        """Yield each whole value in an export."""
        reader, last = _LineReader(self._soon_us), None
        for value in filter(None, map(reader.read, _lines(pieces))):
            if last and last.digest is not None and value.follows is None:
                yield last
            last = value
        if last and last.digest is not None:
            yield last

    def add(self, pieces: Iterable[bytes], *, is_earlier: bool = False) -> None:
        """:param is_earlier: True for backups that precede those to import."""
        reader = _LineReader(self._soon_us)
        for value in filter(None, map(reader.read, _lines(pieces))):
            self._count += 1
            self._functions |= value.functions
            self._execute(
                "INSERT INTO lines VALUES (?, ?, ?, ?, ?, ?, ?, 0)",
                (*value[:2], self._count, *value[2:5], is_earlier),
            )

    def noting_beginnings(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Pass chunks through, and note only the values that a next line continues."""
        reader, splitter, unread = _LineReader(self._soon_us), LineSplitter(), b""
        for piece in pieces:
            for line in splitter.feed(piece):
                if b'"offset"' not in line:
                    unread = line
                    continue
                reader.read(unread)
                value, unread = reader.read(line), b""
                if value and value.follows not in (None, value.digest):
                    self._execute(
                        "REPLACE INTO beginnings VALUES (?, ?, ?)",
                        (value.database, value.name, value.follows),
                    )
            yield piece

    def prefix_of_beginnings(self) -> str | None:
        """Return a prefix of all values that have several lines; None without any."""
        names = self._execute("SELECT min(name), max(name) FROM beginnings").get
        return None if names[0] is None else _common_prefix(names)

    def is_beginning(self, value: LineValue) -> bool:
        """Whether a value has only the first lines of one that was noted."""
        query = "SELECT 1 FROM beginnings WHERE db = ? AND name = ? AND digest = ?"
        return bool(self._execute(query, value[:3]).get)

    def common_prefix(self, prefix: str) -> str:
        """Shorten a prefix until all keys have it: a backup may have been edited."""
        query = "SELECT min(name), max(name), min(db) FROM lines"
        *names, lowest = self._execute(query).get
        if lowest is None:
            return prefix
        return "" if lowest == LIBRARIES else _common_prefix([prefix.encode(), *names])

    def is_foreign(self, value: LineValue) -> bool:
        """
        Whether something other than an import of these lines has written a value of
        the target.  A library counts only if the import would replace a part of it.
        """
        rows = self._execute(
            "SELECT number, digest, expires, etag FROM lines WHERE db = ? AND name = ? "
            "ORDER BY number DESC",
            value[:2],
        ).fetchall()
        if value.database == LIBRARIES and not rows:
            return not self._functions.isdisjoint(value.functions)
        # An import makes new versions, so the ETag of a backup marks the original.
        if value.etag and any(etag == value.etag for *_, etag in rows):
            return True
        for number, digest, expires, etag in rows:
            # Redis tells only the remaining time, so each read gives another expiry.
            is_same = bool(expires) == bool(value.expires) and (
                etag == MOVED or expires == value.expires
            )
            if is_same and digest == value.digest:
                self._execute(
                    "UPDATE lines SET is_found = 1 "
                    "WHERE db = ? AND name = ? AND number = ?",
                    (*value[:2], number),
                )
                return False
        return True

    def count_earlier(self) -> tuple[int, int]:
        """
        Count the keys that only the earlier backups have: those that ``is_foreign`` has
        seen with any value, and those that lack their last write or delete.
        """
        found, missing = self._execute(
            "SELECT total(has_any), total(NOT is_found AND "
            "(has_any OR digest AND (NOT expires OR expires > ?))) FROM ("
            "SELECT *, max(is_found) OVER one_key AS has_any, "
            "max(number) OVER one_key AS last FROM lines "
            "WINDOW one_key AS (PARTITION BY db, name)"
            ") WHERE number = last AND is_earlier",
            (self._soon_us,),
        ).get
        return int(found), int(missing)


def _common_prefix(names: Iterable[bytes]) -> str:
    """Return the beginning that all names share, as far as it is printable text."""
    text = commonprefix([one.decode(errors="replace") for one in names])  # noqa: RUF071 - keys are no paths
    ends = (at for at, x in enumerate(text) if x == "\ufffd" or not x.isprintable())
    return text[: next(ends, len(text))]
