"""
Keeps the write of a large value from delaying the writes of all other clients.

A client overwrites ``k`` with up to 16 MiB.  If the value were in its row, one commit
would write and sync all of it, and every small ``SET`` would wait behind that commit.
It would happen again when compaction changes another column, because SQLite writes a
row as a whole.  A second thread does not help: SQLite has one writer at a time.

So a value above 2 MiB is stored in the table ``piece``, 1 MiB at a time, before its
version exists.  Other commits run between the pieces::

    preload    writes piece after piece; the value is in "loose"    GET k: old value
    commit     writes a row that refers to the pieces               GET k: new value
    later      the pieces of the old value, now loose, are deleted

That commit adds less than 0.1 MiB to the write-ahead log.  If it never comes, as after
a crash, ``k`` keeps its old value, and the new pieces are deleted.

The column ``value`` of such a row holds an integer, the reference: ``number of the
value << 27 | is a CRDT << 26 | has fields with TTLs << 25 | length``.

Invariant: each reference that has pieces is either in one row of ``version``, or in the
table ``loose``.  After a restart all values in ``loose`` are garbage.

``replication/pushes/large_values.py`` starts ``preload`` through the store.
``CommitWriter`` calls ``attach`` in the commit, which writes the pieces itself if they
were not preloaded.  The tables are created with the first large value.  A large value
that a release before 0.4.0 has stored stays in its row.

See ``test_commit_is_short`` and ``test_never_committed`` in
``storage/sqlite/test_pieces.py``, and ``docs/internals/architecture.md``.
"""

from __future__ import annotations

import io
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing

import apsw

from twisted_kvs.core.crdt.contents import has_field_ttls
from twisted_kvs.core.keys.rows import INTERNAL_VALUE
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.core.values import CRDT, STORED_BYTES_MAX, VALUE_BYTES_MAX, merges

PIECE_BYTES = 2**20
SPARE_BYTES = VALUE_BYTES_MAX + PIECE_BYTES
"""A busy store keeps this much garbage (values without a row), whose pages the next
large value takes over.  Otherwise it would vacuum the file after each overwrite, and
then enlarge it again."""
assert SPARE_BYTES >= STORED_BYTES_MAX
_NUMBER_SHIFT = 27
_CRDT_BIT = 2**26
FIELD_TTLS_BIT = 2**25
_LENGTH_MASK = FIELD_TTLS_BIT - 1
_LABEL = -1
"""The ``position`` of an extra piece that repeats dot, expiry and hash of the value's
row.  A read compares these and the CRC of each piece, in a third of the time of the
hash."""

LENGTH = (
    f"CASE typeof(value) WHEN 'integer' THEN value & {_LENGTH_MASK}"
    " ELSE length(value) END"
)
"""The SQL expression for the length of a row's value; it does not read the value."""
IS_PLAIN_REFERENCE = f"(typeof(value) = 'integer' AND NOT value & {_CRDT_BIT})"
"""The SQL condition for rows whose value is stored in pieces, and is no CRDT."""
IS_CRDT = (
    f"CASE typeof(value) WHEN 'integer' THEN value & {_CRDT_BIT} != 0"
    f" ELSE substr(value, 1, 1) IS x'{CRDT.hex()}' END"
)
"""The SQL condition for rows with a CRDT; it reads a value that is not in pieces."""
_SCHEMA = (
    """CREATE TABLE IF NOT EXISTS piece (
    reference INTEGER NOT NULL,
    position INTEGER NOT NULL, -- of the first byte in the value
    crc INTEGER NOT NULL,
    content BLOB NOT NULL,
    UNIQUE (reference, position)
)""",
    "CREATE TABLE IF NOT EXISTS loose (reference INTEGER PRIMARY KEY)",
    """CREATE TRIGGER IF NOT EXISTS loosen AFTER DELETE ON version
    WHEN typeof(OLD.value) = 'integer'
    BEGIN INSERT OR IGNORE INTO loose VALUES (OLD.value); END""",
)
_READ = "SELECT crc, content FROM piece WHERE reference = ? ORDER BY position"
_DELETE_ONE = (
    "DELETE FROM piece WHERE rowid ="
    " (SELECT rowid FROM piece WHERE reference = ? ORDER BY position DESC LIMIT 1)"
)
_FORGET_EMPTY = (
    "DELETE FROM loose WHERE reference = ?1"
    " AND NOT EXISTS (SELECT 1 FROM piece WHERE reference = ?1)"
)


def row_label(dot: int, expires: int, hash_: int | None) -> bytes:
    """Return the bytes that tie the pieces of a value to its row, to detect damage."""
    return f"{dot} {expires} {hash_}".encode()


def read_pieces(
    connection: apsw.Connection, reference: int, label: bytes
) -> bytes | None:
    """Return a value that is stored in pieces; None if it or its row is damaged."""
    length = length_of(reference)
    # Unlike a join of all pieces, this holds the value in memory only once.
    value = io.BytesIO(bytes(length))
    with closing(connection.execute(_READ, (reference,))) as pieces:
        if pieces.fetchone() != (_crc(reference, _LABEL, label), label):
            return None
        for crc, piece in pieces:
            if type(piece) is not bytes or crc != _crc(reference, value.tell(), piece):
                return None
            value.write(piece)
    return value.getvalue() if value.tell() == length else None


def length_of(reference: int) -> int:
    """Return the length of a value that is stored in pieces."""
    return reference & _LENGTH_MASK


def first_piece(connection: apsw.Connection, reference: int) -> int:
    """Return the rowid of the first piece of a value; 0 if there is none."""
    query = "SELECT rowid FROM piece WHERE reference = ? AND position = 0"
    return int(connection.execute(query, (reference,)).get or 0)


def copy_pieces(connection: apsw.Connection) -> None:
    """Copy the pieces of this database's rows from the attached database ``whole``."""
    if _has_tables(connection, "whole"):
        for statement in _SCHEMA:
            connection.execute(statement)
        connection.execute(
            "INSERT INTO main.piece SELECT * FROM whole.piece WHERE reference IN"
            " (SELECT value FROM main.version WHERE typeof(value) = 'integer')"
        )


def _has_tables(connection: apsw.Connection, database: str = "main") -> bool:
    return bool(connection.execute(f"PRAGMA {database}.table_info(loose)").fetchall())


def _crc(reference: int, position: int, content: bytes | memoryview) -> int:
    return zlib.crc32(content, zlib.crc32(b"%d %d" % (reference, position)))


class PieceWriter:
    """Writes and deletes the pieces of large values, in its caller's transactions."""

    def __init__(
        self, connection: apsw.Connection, count: Callable[[int], None]
    ) -> None:
        """:param count: gets the bytes of each piece that is written or deleted."""
        self._connection, self._execute = connection, connection.execute
        self._count_bytes = count
        self._last_number = 0
        """The greatest number of a value; 0 while the store has never had one."""
        self._preloaded: dict[int, tuple[bytes, int]] = {}
        """The values that are written before their commit, by ``id``, each with its
        reference."""
        self._complete: set[int] = set()
        """The references of those preloaded values whose pieces are all durable."""
        self._garbage: Sequence[int] = ()
        self._deletable: Sequence[int] = ()
        self._spare_bytes = 0
        self.has_excess = False
        """Whether there is more garbage than the store keeps."""
        if _has_tables(connection):
            [(last,)] = self._execute("SELECT ifnull(max(reference), 0) FROM piece")
            self._last_number = (last >> _NUMBER_SHIFT) + 1
            self.find_garbage()

    # Writing.

    def preload(self, value: bytes) -> Iterator[bool]:
        """
        Write the pieces of a value before its commit, one in each iteration.

        Run each iteration in a transaction of its own, and none after one has failed.
        The pieces are kept until a commit inserts the same object, or ``end_preload``.
        """
        if id(value) in self._preloaded:
            return
        reference = self._begin(value)
        self._preloaded[id(value)] = value, reference
        for position in range(0, len(value), PIECE_BYTES):
            self._write_piece(reference, position, value)
            yield True
            if self._preloaded.get(id(value), (b"", 0))[1] != reference:
                return
        self._complete.add(reference)

    def end_preload(self, value: bytes) -> None:
        """Turn a preloaded value into garbage, unless a commit has used it."""
        self._pop_preloaded(value)
        self.find_garbage()

    def attach(self, value: bytes, label: bytes) -> int:
        """Write a large value's pieces; return the reference for its new row."""
        assert len(value) > LARGE_BYTES
        if not (reference := self._pop_preloaded(value)):
            reference = self._begin(value)
            for position in range(0, len(value), PIECE_BYTES):
                self._write_piece(reference, position, value)
        self._insert(reference, _LABEL, label)
        self._execute("DELETE FROM loose WHERE reference = ?", (reference,))
        return reference

    def _pop_preloaded(self, value: bytes) -> int:
        """Forget a preloaded value; return its reference if it is complete, else 0."""
        _, reference = self._preloaded.pop(id(value), (b"", 0))
        if reference not in self._complete:
            return 0
        self._complete.remove(reference)
        return reference

    def _begin(self, value: bytes) -> int:
        assert len(value) <= _LENGTH_MASK
        for statement in _SCHEMA:
            self._execute(statement)
        self._last_number += 1
        has_ttls = has_field_ttls(value[:3].removeprefix(INTERNAL_VALUE))
        flags = _CRDT_BIT * merges(value) | FIELD_TTLS_BIT * has_ttls
        reference = self._last_number << _NUMBER_SHIFT | flags | len(value)
        self._execute("INSERT INTO loose VALUES (?)", (reference,))
        return reference

    def _write_piece(self, reference: int, position: int, value: bytes) -> None:
        self._spare_bytes = SPARE_BYTES
        # Delete a piece for each new one, so that the garbage cannot grow without
        # limit.
        self._delete_piece()
        piece = memoryview(value)[position : position + PIECE_BYTES]
        self._insert(reference, position, piece)
        self._count_bytes(len(piece))

    def _insert(self, reference: int, position: int, piece: bytes | memoryview) -> None:
        row = reference, position, _crc(reference, position, piece), piece
        self._execute("INSERT INTO piece VALUES (?, ?, ?, ?)", row)

    # Garbage.

    def write_filler(self) -> None:
        """Write one piece of garbage; ``file_space.py`` says why."""
        zeros = bytes(PIECE_BYTES)
        self._insert(self._begin(zeros), 0, zeros)
        self._count_bytes(PIECE_BYTES)

    def find_garbage(self) -> None:
        """Look for values without a row; call it after rows may have been deleted."""
        if self._last_number and _has_tables(self._connection):
            preloaded = {reference for _, reference in self._preloaded.values()}
            loose = self._execute("SELECT reference FROM loose LIMIT 100")
            self._garbage = [
                reference for (reference,) in loose if reference not in preloaded
            ]
            size = sum([reference & _LENGTH_MASK for reference in self._garbage])
            self.has_excess = size > self._spare_bytes

    def release(self) -> None:
        """
        Allow the garbage found so far to be deleted.

        The reading thread calls this between reads, because a read fetches a row and
        its pieces in two transactions.
        """
        self._deletable = self._garbage

    def delete_all_garbage_soon(self) -> None:
        """Keep no spare garbage from now on, until the next large value is written."""
        self._spare_bytes = 0

    def sweep(self) -> None:
        """Delete one piece of garbage."""
        self._delete_piece()
        # SQLite overwrites deleted pages.
        self._count_bytes(PIECE_BYTES)

    def _delete_piece(self) -> None:
        for reference in self._deletable:
            label = reference, _LABEL
            self._execute(
                "DELETE FROM piece WHERE (reference, position) = (?, ?)", label
            )
            self._execute(_DELETE_ONE, (reference,))
            deleted = self._connection.changes()
            self._execute(_FORGET_EMPTY, (reference,))
            if deleted:
                return

    def delete_all_rows(self) -> None:
        """Empty the table ``version``; all its large values become garbage."""
        # With the trigger, SQLite would delete the rows one by one.
        self._execute("DROP TRIGGER IF EXISTS loosen")
        self._execute("DELETE FROM version")
        if _has_tables(self._connection):
            self._execute("INSERT OR IGNORE INTO loose SELECT reference FROM piece")
            self._execute(_SCHEMA[-1])
