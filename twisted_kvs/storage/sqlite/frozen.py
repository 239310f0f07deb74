"""
The store at one commit, read by key for as long as an export takes.

A snapshot keeps SQLite from reusing its write-ahead log (WAL), which then grows with
each commit.  The store closes the snapshot of a delta if the WAL gets too long, and the
peer asks for the rest.  An export cannot do that, because the rest would be of another
moment.  It could only begin anew, and under load a large one would never end.  To keep
the snapshot would let a slow reader fill the disk.

So when the WAL has grown, ``FrozenStore`` copies the pages of its snapshot into a
database of its own, and closes the snapshot.  That is many times faster than an export,
and does not depend on the reader.  The copy is a file without a name in the data
directory, so not even a crash leaves it behind.

Invariant: all reads show the same commit, before, during and after the copy.

``SqliteStorage.freeze`` makes a ``FrozenStore``, and ``requests/export/sources.py``
drives its copy.  The tests are in ``tests/storage/sqlite/test_frozen.py``.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple

import apsw

from twisted_kvs.core.causality import Dot, VersionVector
from twisted_kvs.core.replica.reader import Change, VersionReader
from twisted_kvs.core.versions import Antichain, Version, maximal
from twisted_kvs.storage.api import SnapshotLost
from twisted_kvs.storage.faults import is_damage

from .damage import reads
from .queries.lookups import KEYS, STORED_OF_KEY, FoundRow, from_key
from .queries.scans import changed_keys
from .snapshot import SqliteSnapshot
from .tables.columns import ActorNumbers
from .tables.memtable import StoreConnection
from .tables.migrations import is_indexed_by_liveness
from .tables.schema import SNAPSHOT_CACHE_KIB

SLICE_BYTES = 2 * 2**20
"""How much one call of ``copy_slice`` copies; that takes about 3 ms."""
NO_ROOM = (
    "the node has no room left for the writes that arrive during the export; free "
    "some space there, or export while clients write less"
)
_IN_MEMORY = ":memory:"


class _Copy(NamedTuple):
    """A copy in the making."""

    backup: apsw.Backup
    writer: StoreConnection
    reader: StoreConnection
    """Must not read before the copy is complete."""


class FrozenStore(VersionReader):
    """The versions of one commit; each read raises ``SnapshotLost`` after ``close``."""

    def __init__(
        self, snapshot: SqliteSnapshot, actors: ActorNumbers, directory: Path | None
    ) -> None:
        """:param directory: where a copy is made; None: in memory."""
        self._snapshot, self._actors, self._directory = snapshot, actors, directory
        self.state, self._tally = snapshot.state, snapshot.tally
        connection = snapshot.connection
        self._by_liveness = is_indexed_by_liveness(connection)
        self._page_bytes: int = connection.pragma("page_size")
        self.size_bytes: int = self._page_bytes * connection.pragma("page_count")
        """The room that a copy needs."""
        self._copying: _Copy | None = None
        self._copy: StoreConnection | None = None

    @property
    def has_copy(self) -> bool:
        """Whether a copy takes room, also one that is not complete."""
        return bool(self._copying or self._copy)

    @property
    def is_open(self) -> bool:
        return self._copy is not None or self._snapshot.is_open

    @property
    def _connection(self) -> StoreConnection:
        if not self.is_open:
            raise SnapshotLost(NO_ROOM)
        return self._copy or self._snapshot.connection

    def copy_slice(self) -> bool:
        """
        Copy the next pages of the snapshot; return whether more are left.

        If the copy fails, reads go on in the snapshot.
        """
        if self._copy is None and self._snapshot.is_open:
            try:
                self._copying = self._copying or self._begin_copy()
                if not self._copying.backup.step(SLICE_BYTES // self._page_bytes):
                    return True
                self._use_copy(self._copying)
            except (OSError, apsw.Error) as error:
                if isinstance(error, apsw.Error) and is_damage(error):
                    self.cannot_read(error)
        self._drop_unfinished_copy()
        return False

    def _begin_copy(self) -> _Copy:
        with ExitStack() as opened:
            if self._directory is None:
                writer = reader = StoreConnection(_IN_MEMORY)
                opened.callback(writer.close)
            else:
                descriptor, path = tempfile.mkstemp(".export", dir=self._directory)
                try:
                    os.close(descriptor)
                    writer = opened.enter_context(closing(StoreConnection(path)))
                    # The copy says that it has a WAL.  Only as an immutable database
                    # can it be read without one, and without a name.
                    reader = StoreConnection(
                        f"{Path(path).as_uri()}?immutable=1",
                        flags=apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_URI,
                    )
                    opened.callback(reader.close)
                finally:
                    os.unlink(path)
            writer.pragma("page_size", self._page_bytes)
            writer.pragma("journal_mode", "OFF")
            writer.pragma("synchronous", "OFF")
            backup = writer.backup("main", self._snapshot.connection, "main")
            opened.pop_all()
        return _Copy(backup, writer, reader)

    def _use_copy(self, copy: _Copy) -> None:
        copy.backup.finish()
        copy.reader.pragma("cache_size", -SNAPSHOT_CACHE_KIB)
        copy.reader.create_memtable()
        copy.reader.show(self._snapshot.connection.memtable)
        if copy.writer is not copy.reader:
            copy.writer.close()
        self._copy, self._copying = copy.reader, None
        self._snapshot.close()

    def _drop_unfinished_copy(self) -> None:
        copy, self._copying = self._copying, None
        for part in copy or ():
            part.close(True)

    def close(self) -> None:
        """Release the snapshot and the copy; safe to call twice."""
        self._drop_unfinished_copy()
        self._snapshot.close()
        copy, self._copy = self._copy, None
        if copy is not None:
            copy.close()

    def cannot_read(self, error: apsw.Error) -> None:
        """Report to the store that the database is damaged."""
        self._snapshot.cannot_read(error)

    # The methods of ``VersionReader``.

    @reads
    def versions(self, key: str) -> Antichain:
        connection = self._connection
        stored = connection.execute_alone(STORED_OF_KEY, (key,))
        return self._visible(key, connection.with_logged(key, stored))

    def versions_of(self, keys: Sequence[str]) -> Mapping[str, Antichain]:
        return {key: self.versions(key) for key in keys}

    def outline(self, key: str) -> Antichain:
        return self.versions(key)

    def with_value(self, version: Version) -> Version:
        return version

    @reads
    def keys(self, first: str, count: int) -> list[str]:
        return [key for (key,) in self._connection.execute(KEYS, (first, count))]

    def listed(
        self, first: str, *, values: bool = True, deleted: bool = True
    ) -> Iterator[tuple[str, Antichain]]:
        # To skip deleted keys needs the ``SiblingFilter``, which is of a later commit.
        assert deleted
        query = from_key(values=values, deleted=True, by_liveness=self._by_liveness)
        try:
            with closing(self._connection.execute(query, (first,))) as found:
                for key, rows in groupby(found, itemgetter(7)):
                    yield key, self._visible(key, rows)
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

    def staged(self, stage: int, key: str) -> Antichain:
        """Return nothing: no further stage ever becomes visible here."""
        return ()

    def _visible(self, key: str, rows: Iterable[FoundRow]) -> Antichain:
        tally, unpack, connection = self._tally, self._actors.unpack, self._connection
        found = [unpack(key, r[:6], connection) for r in rows if tally.shows(r[6])]
        if tally.active_fences:
            found = [one for one in found if not tally.excludes(one.dot)]
        return tuple(found) if len(found) < 2 else maximal(found)
