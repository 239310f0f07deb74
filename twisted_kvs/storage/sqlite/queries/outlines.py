"""
Reads the siblings of keys without their long values, and loads these on request.

Otherwise a ``DEL`` of many large values would load them all; see ``core/unread.py``.

Rule: R64, bounded transactions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from operator import itemgetter
from typing import Final

import apsw
from msgspec.structs import replace

from twisted_kvs.core import unread
from twisted_kvs.core.unread import START_BYTES, Unread
from twisted_kvs.core.values import content_length
from twisted_kvs.core.versions import Outline, Outlines, Version, maximal
from twisted_kvs.storage.sqlite.tables.columns import VALUE, ActorNumbers
from twisted_kvs.storage.sqlite.tables.memtable import Memtable, StoreConnection
from twisted_kvs.storage.sqlite.tables.pieces import first_piece, length_of
from twisted_kvs.storage.sqlite.tables.text_lengths import read_text_length
from twisted_kvs.storage.tally import Tally

from .lookups import (
    KEYS_AT_ONCE,
    OF_KEY,
    STORED_OF_KEY,
    STORED_OF_KEYS,
    FoundRow,
    json_list,
)

_STAGE: Final = 6
"""The index of the stage in a ``FoundRow``; the ``Columns`` come before it."""
_key = itemgetter(7)
_ROW_OF_DOT = "SELECT dot, value, ts, past, expires, hash FROM version WHERE dot = ?"
"""It also finds a row that is replaced."""


class RowReader:
    """Reads versions through one connection."""

    def __init__(self, connection: StoreConnection, actors: ActorNumbers) -> None:
        self._connection, self._actors = connection, actors
        self._earlier = Memtable([])

    def show_commit(self, memtable: Memtable) -> None:
        """
        Show the memtable of a new commit.  ``load`` still finds the rows that this
        commit has removed from the earlier one.
        """
        self._earlier = self._connection.memtable
        self._connection.show(memtable)

    def rows_of(self, key: str) -> list[FoundRow]:
        """Return the rows of a key, also the invisible ones."""
        connection = self._connection
        stored = connection.execute_alone(STORED_OF_KEY, (key, unread.LONG_BYTES))
        return connection.with_logged(key, stored)

    def rows_of_each(self, keys: Sequence[str]) -> Iterator[tuple[str, list[FoundRow]]]:
        """Yield several keys with their rows."""
        connection = self._connection
        for start in range(0, len(keys), KEYS_AT_ONCE):
            batch = keys[start : start + KEYS_AT_ONCE]
            parameters = json_list(batch), unread.LONG_BYTES
            rows = connection.execute_alone(STORED_OF_KEYS, parameters)
            stored = {key: list(of_key) for key, of_key in groupby(rows, _key)}
            for key in batch:
                yield key, connection.with_logged(key, stored.get(key, ()))

    def visible(
        self, key: str, rows: Iterable[FoundRow], tally: Tally, *, values: bool = True
    ) -> Outlines:
        """
        Return the siblings among the rows of a key.

        :param values: as it was given to ``from_key``, if that has found the rows.
        """
        convert, shows = self.outline if values else self._listed, tally.shows
        found = [convert(key, row) for row in rows if shows(row[_STAGE])]
        if tally.active_fences:
            found = [one for one in found if not tally.excludes(one.dot)]
        return tuple(found) if len(found) < 2 else maximal(found)

    def staged(self, key: str, stage: int) -> Outlines:
        """Return the versions of a key in a stage."""
        rows = list(self._connection.execute(OF_KEY, (key, unread.LONG_BYTES)))
        return maximal(self.outline(key, row) for row in rows if row[_STAGE] == stage)

    def outline(self, key: str, row: FoundRow) -> Outline:
        """Return the version of a row; it has its value only if that is short."""
        value = row[1]
        if isinstance(value, int):
            long = self._unread(row[0], value)
        elif len(value) > unread.LONG_BYTES:  # The row is in the memtable.
            long = Unread(len(value), value[:START_BYTES])
        else:
            return self._actors.unpack(key, row[:_STAGE])
        return self._actors.outline(key, row[:_STAGE], long)

    def _listed(self, key: str, row: FoundRow) -> Outline:
        dot, start, ts, past, expires, length = columns = row[:_STAGE]
        if isinstance(start, int):
            return self.outline(key, row)
        if length is None or length == len(start):
            return self._actors.unpack(key, (dot, start, ts, past, expires, None))
        return self._actors.outline(key, columns, Unread(length, start))

    def _unread(self, dot: int, long: int) -> Unread:
        """:param long: what stands for the value in a ``FoundRow``."""
        connection = self._connection
        if logged := connection.logged_row(dot):  # A listing has found it there.
            return Unread(len(logged[VALUE]), logged[VALUE][:START_BYTES])
        if long < 0:
            place, length = ("version", "value", dot), -long
        else:
            place = "piece", "content", first_piece(connection, long)
            length = length_of(long)
        # In SQL, ``substr`` would load the whole value.  The row may have been erased
        # just now, if another version hides it.
        with (
            suppress(apsw.SQLError),
            connection.blob_open("main", *place, writeable=False) as value,
        ):
            return Unread(length, value.read(START_BYTES))
        return Unread(length, b"")

    def load(self, outline: Outline) -> Version:
        """Return a version with its value; no other lookup reads a long one."""
        if isinstance(outline, Version):
            return outline
        connection, dot = self._connection, self._actors.stored_dot(outline.dot)
        logged = connection.logged_row(dot)
        if logged or not (columns := connection.execute_alone(_ROW_OF_DOT, (dot,)).get):
            _, _, value, ts, past, _, hash_, expires, _ = logged or self._earlier.row(
                dot
            )
            columns = dot, value, ts, past, expires, hash_
        version = self._actors.unpack(outline.key, columns, connection)
        # Compaction may have dropped the past, in memory or on disk.
        return replace(version, past=outline.past)

    def place_of(self, outline: Outline) -> int | None:
        """Return the primary key of a version's row; None if only the log has it."""
        dot = self._actors.stored_dot(outline.dot)
        return None if self._connection.logged_row(dot) else dot

    def text_length(self, outline: Outline) -> int | None:
        """Return the length of an unread text without its escapes, if it is known."""
        dot = self._actors.stored_dot(outline.dot)
        if logged := self._connection.logged_row(dot):
            return content_length(logged[VALUE])
        return read_text_length(self._connection, dot)
