"""
The store at one commit, read by key for as long as an export takes.

A snapshot keeps SQLite from reusing its write-ahead log (WAL), which then grows with
each commit.  The store closes the snapshot of a delta if the WAL gets too long, and the
peer asks for the rest.  An export cannot do that, because the rest would be of another
moment.  It could only begin anew, and under load a large one would never end.  To keep
the snapshot would let a slow reader fill the disk.

So when the WAL has grown, ``FrozenStore`` copies the pages of its snapshot into a
database of its own, and closes the snapshot.  That is many times faster than an export,
and does not depend on the reader.  The copy is a file in the data directory, which
loses its name when it is complete.

Invariant: all reads show the same commit, before, during and after the copy.

``SqliteStorage.freeze`` makes a ``FrozenStore``, and ``requests/export/sources.py``
drives its copy.  The tests are in ``storage/sqlite/test_frozen.py``.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple

import apsw

from twisted_kvs.core import unread
from twisted_kvs.core.causality import Dot, VersionVector
from twisted_kvs.core.gc.clears import KeyRange
from twisted_kvs.core.replica.reader import Change, VersionReader
from twisted_kvs.core.versions import Outline, Outlines, Version
from twisted_kvs.storage.api import SnapshotLost
from twisted_kvs.storage.faults import is_damage

from .damage import reads
from .queries.lookups import GRAVES, KEYS, from_key
from .queries.outlines import RowReader
from .queries.scans import changed_keys
from .snapshot import SqliteSnapshot
from .tables.columns import ActorNumbers
from .tables.memtable import StoreConnection
from .tables.migrations import is_indexed_by_liveness
from .tables.schema import SNAPSHOT_CACHE_KIB

SLICE_BYTES = 2 * 2**20
"""How much one call of ``copy_slice`` copies; that takes about 5 ms."""
NO_ROOM = (
    "the node has no room left for the writes that arrive during the export; free "
    "some space there, or export while clients write less"
)
_PREFIX = "kvs.export-"


class CopyPlace(NamedTuple):
    """Where a store with a data directory copies its snapshots."""

    directory: Path
    close_later: Callable[[int], None]
    """Closes a file on another thread.  To free a large one would block the reactor."""


def remove_unfinished_copies(directory: Path) -> None:
    """Delete what a crash during a copy has left in a data directory."""
    for path in directory.glob(f"{_PREFIX}*"):
        path.unlink()


class FrozenStore(VersionReader):
    """The versions of one commit; each read raises ``SnapshotLost`` after ``close``."""

    def __init__(
        self, snapshot: SqliteSnapshot, actors: ActorNumbers, place: CopyPlace | None
    ) -> None:
        """:param place: None: a copy is made in memory."""
        self._snapshot, self._actors, self._place = snapshot, actors, place
        self.state, self._tally = snapshot.state, snapshot.tally
        connection = snapshot.connection
        self._by_liveness = is_indexed_by_liveness(connection)
        self._page_bytes: int = connection.pragma("page_size")
        self.size_bytes: int = self._page_bytes * connection.pragma("page_count")
        """The room that a copy needs."""
        self._backup: apsw.Backup | None = None
        self._file: tuple[int, Path] | None = None
        """The descriptor and the path of the copy."""
        self._is_copied = False
        self._copy: StoreConnection | None = None

    @property
    def has_copy(self) -> bool:
        """Whether a copy takes room, also one that is not complete."""
        return self._copy is not None

    @property
    def is_open(self) -> bool:
        return self._is_copied or self._snapshot.is_open

    @property
    def _connection(self) -> StoreConnection:
        if not self.is_open:
            raise SnapshotLost(NO_ROOM)
        if self._is_copied and self._copy is not None:
            return self._copy
        return self._snapshot.connection

    @property
    def _rows(self) -> RowReader:
        return RowReader(self._connection, self._actors)

    def copy_slice(self) -> bool:
        """
        Copy the next pages of the snapshot; return whether more are left.

        If the copy fails, reads go on in the snapshot.
        """
        if self._snapshot.is_open:
            try:
                backup = self._backup or self._begin_copy()
                if not backup.step(SLICE_BYTES // self._page_bytes):
                    return True
                backup.finish()
                self._use_copy()
            except (OSError, apsw.Error) as error:
                if isinstance(error, apsw.Error) and is_damage(error):
                    self.cannot_read(error)
        if not self._is_copied:
            self._drop_copy()
        return False

    def _begin_copy(self) -> apsw.Backup:
        if self._place is not None:
            descriptor, path = tempfile.mkstemp("", _PREFIX, self._place.directory)
            self._file = descriptor, Path(path)
        self._copy = StoreConnection(str(self._file[1]) if self._file else ":memory:")
        self._copy.pragma("page_size", self._page_bytes)
        self._copy.pragma("journal_mode", "OFF")
        self._copy.pragma("synchronous", "OFF")
        self._backup = self._copy.backup("main", self._snapshot.connection, "main")
        return self._backup

    def _use_copy(self) -> None:
        assert self._copy is not None
        self._backup = None
        if self._file is not None:
            self._copy.close()
            # The copy says that it has a WAL.  Only as an immutable database can it be
            # read without one, and without a name.
            uri = f"{self._file[1].absolute().as_uri()}?immutable=1"
            flags = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_URI
            self._copy = StoreConnection(uri, flags=flags)
            self._file[1].unlink()
        self._copy.pragma("cache_size", -SNAPSHOT_CACHE_KIB)
        self._copy.create_memtable()
        self._copy.show(self._snapshot.connection.memtable)
        self._is_copied = True
        self._snapshot.close()

    def _drop_copy(self) -> None:
        for part in self._backup, self._copy:
            if part is not None:
                part.close(True)
        if self._file is not None and self._place is not None:
            self._file[1].unlink(missing_ok=True)
            self._place.close_later(self._file[0])
        self._backup = self._copy = self._file = None
        self._is_copied = False

    def close(self) -> None:
        """Release the snapshot and the copy; safe to call twice."""
        self._drop_copy()
        self._snapshot.close()

    def cannot_read(self, error: apsw.Error) -> None:
        """Report to the store that the database is damaged."""
        self._snapshot.cannot_read(error)

    # The methods of ``VersionReader``.

    @reads
    def versions(self, key: str) -> Outlines:
        rows = self._rows
        return rows.visible(key, rows.rows_of(key), self._tally)

    def versions_of(self, keys: Sequence[str]) -> Mapping[str, Outlines]:
        return {key: self.versions(key) for key in keys}

    @reads
    def load(self, outline: Outline) -> Version:
        return self._rows.load(outline)

    @reads
    def keys(self, first: str, count: int) -> list[str]:
        return [key for (key,) in self._connection.execute(KEYS, (first, count))]

    def listed(
        self, first: str, *, values: bool = True, deleted: bool = True
    ) -> Iterator[tuple[str, Outlines]]:
        # To skip deleted keys needs the ``SiblingFilter``, which is of a later commit.
        assert deleted
        query = from_key(values=values, deleted=True, by_liveness=self._by_liveness)
        try:
            with closing(
                self._connection.execute(query, (first, unread.LONG_BYTES))
            ) as found:
                for key, rows in groupby(found, itemgetter(7)):
                    yield key, self._rows.visible(key, rows, self._tally, values=values)
        except apsw.Error as error:
            if is_damage(error):
                self.cannot_read(error)
            raise

    @reads
    def changed(
        self, done: VersionVector, upto: VersionVector, *, examined_max: int
    ) -> tuple[list[Change], Dot | None]:
        connection, spans = self._connection, self._actors.spans(upto, done)
        return changed_keys(connection, self._actors, self._tally, spans, examined_max)

    def count(self) -> int:
        return self._tally.visible

    @reads
    def count_graves(self) -> int:
        return int(self._connection.execute("SELECT count(*) FROM gone").get)

    @reads
    def graves(self, prefix: str) -> list[Change]:
        found = self._connection.execute(GRAVES, (prefix,))
        return [(self._actors.named(dot), key) for dot, key in found]

    def crdt_keys(self, keys: KeyRange) -> Iterator[tuple[list[str], int]]:
        raise NotImplementedError("an export does not flush")

    def live_keys(
        self, first: str, last: str, count: int, wall_us: int
    ) -> tuple[list[str], set[str]]:
        raise NotImplementedError("it needs the ``SiblingFilter`` of this commit")

    def staged(self, stage: int, key: str) -> Outlines:
        """Return nothing: no further stage ever becomes visible here."""
        return ()
