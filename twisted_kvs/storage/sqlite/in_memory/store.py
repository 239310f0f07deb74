"""
The store of a node without a data directory: SQLite with its files in memory.

SQLite's own ``:memory:`` has no write-ahead log, so a snapshot would block all commits.
No call waits for a disk, so all of them run on the reactor's thread.
"""

from __future__ import annotations

import os
from contextlib import closing
from functools import cached_property

import apsw
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from twisted_kvs.core.causality import Name
from twisted_kvs.core.replica.state import ReplicaState
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.tables.schema import (
    BUSY_MS,
    connect,
    create_tables,
    decode_record,
    read_meta,
)
from twisted_kvs.storage.sqlite.thread import CallersThread
from twisted_kvs.storage.sqlite.writing import CommitWriter

from .files import MemoryFiles

CACHE_KIB = 2048
"""Small, because a cached page is in memory twice."""
LOG_BYTES_MAX = 256 * 2**20
"""Lower than on a disk: the log takes memory, and its checkpoint blocks the reactor."""


class MemoryStorage(SqliteStorage):
    """A store whose content lives as long as the object, also while it is closed."""

    def __init__(
        self, clock: IReactorTime | None = None, wal_bytes_max: int = LOG_BYTES_MAX
    ) -> None:
        super().__init__(
            os.devnull,  # No real file can be below it.
            name=Name(""),
            fingerprints=("",),
            thread=CallersThread(),
            clock=clock,
            wal_bytes_max=min(wal_bytes_max, LOG_BYTES_MAX),
        )
        self._path = str(self._directory.database)

    @cached_property
    def _files(self) -> MemoryFiles:
        # Created only by ``open``: SQLite's locks do not survive the fork of a daemon.
        files = MemoryFiles()
        create_tables(apsw.Connection(self._path, vfs=files.name), "")
        return files

    def _connect(
        self, cache_kib: int = CACHE_KIB, busy_ms: int = BUSY_MS
    ) -> apsw.Connection:
        path, vfs = self._directory.database, self._files.name
        connection = connect(path, cache_kib=cache_kib, busy_ms=busy_ms, vfs=vfs)
        connection.pragma("synchronous", "OFF")
        # Do not zero freed pages: in the log, the zeros would take as much memory as
        # the deleted values.
        connection.pragma("secure_delete", "FAST")
        return connection

    def open(self) -> ReplicaState | None:
        with closing(self._connect()) as connection:
            stored = read_meta(connection, "record")
            record = decode_record(stored, connection) if stored else None
        return self._start(*self._attach(record))

    async def _close(self, writer: CommitWriter) -> None:
        await self._maintained
        writer.close()

    @property
    def size_bytes(self) -> int:
        filling = self._writer.tally.filling if self._writer else {}
        return self.usage.data + sum(stage.usage.data for stage in filling.values())

    @property
    def wal_bytes(self) -> int:
        return self._files.contents[f"{self._path}-wal"].size

    @property
    def journal(self) -> None:
        return None

    def disk_space(self) -> tuple[int, int] | None:
        return None

    def _committed(self, serial: int) -> None:
        """Do nothing: there is no directory."""

    def _checkpoint_concurrently(self) -> None:
        """Do nothing: there is no other thread."""

    async def _pause(self) -> None:
        if self._clock is not None:
            await deferLater(self._clock, 0)
