"""
Finds the last value of each key in the lines of backups, with bounded memory.

A restore skips a line if a later line replaces or deletes its key.  The index ends
before the first invalid line: a node refuses that line, and stores no later line.
"""

from __future__ import annotations

import math
import re
from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from enum import IntEnum
from io import BytesIO
from itertools import chain, repeat
from os.path import commonprefix

import apsw
import msgspec

from twisted_kvs.client import KVSError
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.keys.link_rules import RECORDS
from twisted_kvs.core.values import VALUE_BYTES_MAX
from twisted_kvs.web.bulk.lines import check_line_nesting, parse_line

CACHE_KIB = 32 * 1024
"""The memory for an index; a larger index goes to a temporary file."""
SKIPPED = b'{"type":"checkpoint"}\n'
"""A line that nodes skip.  It replaces a line, so that errors still name the right line
numbers."""
DISK_ERRORS = apsw.FullError, apsw.IOError, apsw.CantOpenError
"""Any use of an index raises these if its temporary file cannot be written."""
_KEY_BYTES, _ITEM_BYTES = 200, 80
"""Upper bounds for the stored overhead of a key, and of an item or its TTL."""
_STRING = re.compile(rb'"[^"\\]*+(?:\\.[^"\\]*+)*+"')


class Phase(IntEnum):
    """
    The effect of a key on the size of the target.  A restore writes in this order.
    """

    DELETES = 0
    FITS = 1
    MAY_GROW = 2


class _IndexedLine(msgspec.Struct, gc=False):
    db: int = 0
    key: str | None = None
    key_base64: bytes = b""
    value: msgspec.Raw = msgspec.Raw()
    kind: str = ""
    offset: int = 0
    expires: str = ""
    field_expires: dict[str, str] = {}
    deleted: bool = False


_decode = msgspec.json.Decoder(_IndexedLine).decode


@contextmanager
def indexed(pieces: Iterable[bytes]) -> Iterator[BackupIndex]:
    """Index a backup, which is given as chunks of whole lines; yield the index."""
    # Give no name: SQLite then uses a private file that no crash leaves behind.
    with closing(apsw.Connection("")) as connection:
        yield BackupIndex(connection, pieces)


class BackupIndex:
    """The keys of some backups.  Times are seconds of the wall clock."""

    def __init__(self, connection: apsw.Connection, pieces: Iterable[bytes]) -> None:
        self._execute, self._insert = connection.execute, connection.executemany
        self._execute(
            f"PRAGMA cache_size = -{CACHE_KIB}; BEGIN; CREATE TABLE found (db, name)"
        )
        self._add("last", pieces)
        self._execute("CREATE INDEX firsts ON last (first)")
        self.stored_bytes: float = self._execute("SELECT total(size) FROM last").get
        """A generous estimate of the bytes that the last values count towards a cap."""
        self.end: int = self._execute("SELECT max(final) FROM last").get or 0
        """The number of the last indexed line."""

    def _add(self, table: str, pieces: Iterable[bytes]) -> None:
        """Create a table with the lines, expiry and size of each key's last value."""
        self._execute(
            f"CREATE TABLE {table} (db, name, first, final, ends, size, "
            f"phase DEFAULT {Phase.MAY_GROW}, PRIMARY KEY (db, name)) WITHOUT ROWID"
        )
        self._insert(
            f"REPLACE INTO {table} (db, name, first, final, ends, size) "  # noqa: S608 - a constant
            "VALUES (?, ?, ?, ?, ?, ?)",
            _rows(pieces),
        )

    def common_prefix(self, prefix: str) -> str:
        """Shorten a prefix until all keys have it: a backup may have been edited."""
        names = self._execute("SELECT min(name), max(name) FROM last").get
        texts = [one.decode(errors="replace") for one in names if one is not None]
        return commonprefix([prefix, *texts])  # noqa: RUF071 - keys are no paths

    def compare(self, export: Iterable[bytes]) -> None:
        """
        Mark as ``FITS`` each value that is no larger than the value in the target.
        """
        self._add("held", export)
        self._execute(
            "UPDATE last SET phase = ? WHERE size <= "
            "(SELECT size FROM held WHERE db = last.db AND name = last.name)",
            (Phase.FITS,),
        )

    def phases(self, now: float) -> list[Phase]:
        """Return the phases to load.  The last phase also has the unindexed lines."""
        self._execute("UPDATE last SET phase = ? WHERE ends <= ?", (Phase.DELETES, now))
        used = self._execute("SELECT DISTINCT phase FROM last WHERE first")
        return sorted({Phase.MAY_GROW, *(Phase(one) for (one,) in used)})

    def only(self, phase: Phase, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """
        Yield the chunks, with ``SKIPPED`` in place of each line outside this phase.
        """
        flags = self._flags(phase)
        for piece in pieces:
            lines = zip(BytesIO(piece), flags, strict=False)
            yield b"".join(
                line if is_in_phase else SKIPPED for line, is_in_phase in lines
            )

    def _flags(self, phase: Phase) -> Iterator[bool]:
        """Yield whether each line is in this phase, up to the phase's last line."""
        query = "SELECT first, final FROM last WHERE first AND phase = ? ORDER BY first"
        last_number = 0
        for first, final in self._execute(query, (phase,)):
            yield from (number >= first for number in range(last_number + 1, final + 1))
            last_number = final
        if phase is Phase.MAY_GROW:
            yield from chain(repeat(False, self.end - last_number), repeat(True))

    def expect(self, keys: Iterable[tuple[int, bytes, float]]) -> None:
        """
        Record keys that the target has before the restore, and should keep until they
        expire.  ``missing`` counts those that it has lost.
        """
        self._insert(
            "INSERT OR IGNORE INTO last (db, name, ends) VALUES (?, ?, ?)", keys
        )

    def find(self, keys: Iterable[tuple[int, bytes, float]]) -> None:
        """Record that these keys have a value after the restore."""
        self._insert("INSERT INTO found VALUES (?, ?)", (key[:2] for key in keys))

    def missing(self, now: float, *, restored: bool) -> int:
        """
        Return how many unexpired keys the target lacks after the restore.

        :param restored: True counts the keys of the backups, False those of ``expect``.
        """
        # Do not count the state of links: a restore leaves some of it out.
        missing: int = self._execute(
            "SELECT count(*) FROM (SELECT db, name FROM last WHERE ends > ? "
            "AND (first IS NOT NULL) = ? AND instr(name, ?) != 1 "
            "EXCEPT SELECT db, name FROM found)",
            (now, restored, RECORDS.encode()),
        ).get
        return missing


def _rows(
    pieces: Iterable[bytes],
) -> Iterator[tuple[int, bytes, int, int, float | None, int]]:
    first, size, key, last_expiry = 0, 0, None, 0.0
    for number, text in enumerate(chain.from_iterable(map(BytesIO, pieces)), 1):
        try:
            list(check_line_nesting(text))
            entry = parse_line(text, first=number == 1, value_bytes_max=VALUE_BYTES_MAX)
            if entry is None:
                continue
            if isinstance(entry, Library):
                # A library has no database or expiry: it never counts as missing.
                yield -1, entry.name.encode(), number, number, None, len(text)
                continue
            line = _decode(text.removeprefix(BOM_UTF8))
            expires = 0 if line.deleted else float(line.expires or math.inf)
        except (KVSError, msgspec.MsgspecError, ValueError):
            return
        name = line.key_base64 if line.key is None else line.key.encode()
        if not line.offset:
            first, size, key = number, _KEY_BYTES + len(name), (line.db, name)
            last_expiry = 0.0
        elif key != (line.db, name):
            return
        size += len(entry.write.value or b"")
        size += sum(len(sibling.value or b"") for sibling in entry.hidden)
        count = _STRING.sub(b"", bytes(line.value)).count(b",") + 1 if line.kind else 0
        times = [*map(float, line.field_expires.values())]
        size += _ITEM_BYTES * (count + len(times))
        # A hash whose fields all have a TTL expires with its last field.
        last_expiry = max(last_expiry, *times) if 0 < count == len(times) else math.inf
        yield line.db, name, first, number, min(expires, last_expiry), size
