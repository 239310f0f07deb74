"""
The store of a node without a data directory: SQLite with its files in memory.

SQLite's own ``:memory:`` has no write-ahead log, so a snapshot would block all commits.
No call waits for a disk, so all of them run on the reactor's thread.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable
from functools import cached_property
from pathlib import Path
from typing import TypeVar

import apsw
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from twisted_kvs.core.causality import Name
from twisted_kvs.core.replica.state import ReplicaState
from twisted_kvs.storage.sqlite.directory import DATABASE_FILE
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.tables.memtable import StoreConnection
from twisted_kvs.storage.sqlite.tables.schema import (
    BUSY_MS,
    connect,
    create_tables,
)
from twisted_kvs.storage.sqlite.thread import CallersThread
from twisted_kvs.storage.sqlite.writing import CommitWriter

from .files import MemoryFiles

T = TypeVar("T")

CACHE_KIB = 2048
"""Small, because a cached page is in memory twice."""
MEMORY_WAL_BYTES_MAX = 256 * 2**20
"""Lower than on a disk: the WAL takes memory, and its checkpoint blocks the reactor."""


class _NextTurn(CallersThread):
    """
    Runs a call at once, but fires its Deferred in the next turn of the reactor.

    So other writes arrive during a commit and form a batch, as they do with a disk.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._waiting: deque[Deferred[None]] = deque()

    def run(self, call: Callable[[], T]) -> Deferred[T]:
        done = super().run(call)
        self._waiting.append(turn := Deferred[None]())
        # Fire the oldest: the reactor does not keep the order of equal timers.
        self._clock.callLater(0, lambda: self._waiting.popleft().callback(None))
        return turn.addCallback(lambda _: done)


class MemoryStorage(SqliteStorage):
    """A store whose content lives as long as the object, also while it is closed."""

    def __init__(
        self,
        clock: IReactorTime | None = None,
        wal_bytes_max: int = MEMORY_WAL_BYTES_MAX,
    ) -> None:
        super().__init__(
            os.devnull,  # No real file can be below it.
            name=Name(""),
            fingerprints=("",),
            thread=CallersThread() if clock is None else _NextTurn(clock),
            clock=clock,
            wal_bytes_max=min(wal_bytes_max, MEMORY_WAL_BYTES_MAX),
        )
        self._path = Path(os.devnull, DATABASE_FILE)

    @cached_property
    def _files(self) -> MemoryFiles:
        # Created only by ``open``: SQLite's locks do not survive the fork of a daemon.
        files = MemoryFiles()
        create_tables(apsw.Connection(str(self._path), vfs=files.name), "")
        return files

    def _connect(
        self, cache_kib: int = CACHE_KIB, busy_ms: int = BUSY_MS
    ) -> StoreConnection:
        path, vfs = self._path, self._files.name
        connection = connect(path, cache_kib=cache_kib, busy_ms=busy_ms, vfs=vfs)
        connection.pragma("synchronous", "OFF")
        # Do not zero freed pages: in the WAL, the zeros would take as much memory as
        # the deleted values.
        connection.pragma("secure_delete", "FAST")
        return connection

    def open(self) -> ReplicaState | None:
        return self._start(*self._attach())

    async def _close(self, writer: CommitWriter) -> None:
        await self.maintenance_ended()
        self._close_writer(writer)

    @property
    def size_bytes(self) -> int:
        return self.usage.data + self.filling_bytes

    @property
    def wal_bytes(self) -> int:
        return self._files.contents[f"{self._path}-wal"].size

    def disk_space(self) -> tuple[int, int] | None:
        return None

    def _check_in_place(self) -> None:
        """Do nothing: there is no directory."""

    def _checkpoint_concurrently(self) -> None:
        """Do nothing: there is no other thread."""
