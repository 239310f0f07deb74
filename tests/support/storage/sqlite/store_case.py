"""A SQLite store in a temporary directory."""

from __future__ import annotations

import resource
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from twisted.internet.task import Clock
from twisted.logger import LogEvent, capturedLogs, formatEvent, globalLogPublisher

from tests.support.storage import contract
from tests.support.storage.commits import (
    NAME,
    A,
    version,
)
from twisted_kvs.storage.journal import Journal, JournalRecord
from twisted_kvs.storage.log import Log
from twisted_kvs.storage.sqlite.file_space import WAL_BYTES_MAX
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.thread import CallersThread, CallRunner


class SqliteCase(contract.StorageCase):
    """A store in a directory."""

    storage: SqliteStorage
    name = NAME
    fingerprints: tuple[str, ...] = ("f1",)

    def setUp(self) -> None:
        self.path = Path(self.mktemp())
        super().setUp()

    def make(self) -> SqliteStorage:
        return self.in_directory(CallersThread())

    def in_directory(
        self, thread: CallRunner, *, wal_bytes_max: int = WAL_BYTES_MAX
    ) -> SqliteStorage:
        return SqliteStorage(
            self.path,
            name=self.name,
            fingerprints=self.fingerprints,
            thread=thread,
            wal_bytes_max=wal_bytes_max,
        )

    def again(self) -> SqliteStorage:
        return self.make()

    def crash(self) -> SqliteStorage:
        # What is on disk while the store is open is what a kill leaves.
        image = Path(self.mktemp())
        shutil.copytree(self.path, image)
        self.close()
        self.path = image
        return self.make()

    @contextmanager
    def file_size_limit(self, bytes_: int) -> Iterator[None]:
        """Let no file grow over a size, as a full disk or a quota would."""
        # The limit also holds for trial's log, so events reach that afterwards.
        events: list[LogEvent] = []
        diverted = self.patch(globalLogPublisher, "_observers", [events.append])
        soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (bytes_, hard))
        try:
            yield
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
            diverted.restore()
            for event in events:
                globalLogPublisher(event)


WAL, SECRET = "kvs.sqlite-wal", b"card-number-"


class FilesCase(SqliteCase):
    """A store with a clock."""

    written = 0

    def make(self) -> SqliteStorage:
        self.clock = Clock()
        return SqliteStorage(
            self.path,
            name=self.name,
            fingerprints=self.fingerprints,
            thread=CallersThread(),
            clock=self.clock,
            groups=1,
        )

    def kill(self) -> None:
        """Go on with what ``kill -9`` leaves; the store is not open."""
        found = self.crash()
        assert isinstance(found, SqliteStorage)
        self.storage = found

    def write(self, value: bytes = b"1", **more: Any) -> None:
        self.written += 1
        one = version(A, self.written, key=f"k{self.written}", value=value)
        self.successResultOf(self.storage.commit(self.commits.of(insert=[one], **more)))

    @property
    def log(self) -> Log:
        assert self.storage.log is not None
        return self.storage.log

    @property
    def journal(self) -> Journal:
        assert self.storage.journal is not None
        return self.storage.journal

    def answer_early(self) -> None:
        for n in range(1, 11):
            self.journal.append(JournalRecord(n, [version(A, n, value=SECRET)]))

    def logged_at_start(self) -> str:
        with capturedLogs() as events:
            self.storage.open()
        return "".join(map(formatEvent, events))
