"""A full disk, one that fails, and other programs that lock the database."""

from __future__ import annotations

import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path

import apsw
from twisted.python.failure import Failure

from tests.support.storage.commits import A, B, listed, run_of, version
from tests.support.storage.sqlite.store_case import SqliteCase
from twisted_kvs.core.errors import DiskFull, StoreLocked, StoreRefused
from twisted_kvs.storage.faults import explain
from twisted_kvs.storage.sqlite.directory import check_directory
from twisted_kvs.storage.sqlite.store import IDLE_SNAPSHOTS_MAX
from twisted_kvs.storage.sqlite.thread import CallersThread

INDEX_BYTES = 32 * 1024
"""Size of the file in which SQLite keeps the index of its log."""


class FaultsTests(SqliteCase):
    """Faults that pass end no node; a disk that fails is not called full."""

    def setUp(self) -> None:
        super().setUp()
        self.told: list[Failure] = []
        self.storage.when_broken(self.told.append)
        self.put(version(A, 1))

    def check(self) -> None:
        """Check the directory, as a process does before it forks."""
        check_directory(self.path, name=self.name, fingerprints=self.fingerprints)

    def test_a_start_without_space(self) -> None:
        """The store shows what it has, and takes writes when there is space."""
        for counter, stop in enumerate((self.close, self.kill), 1):
            with self.subTest(stop=stop.__name__):
                stop()
                with self.file_size_limit(INDEX_BYTES // 4):
                    self.check()
                    self.storage = self.in_directory(CallersThread())
                    self.storage.open()
                    self.assertEqual(len(self.visible()), counter)
                    new = version(B, counter, f"k{counter}")
                    commit = self.commits.of(insert=[new])
                    self.failureResultOf(self.storage.commit(commit), DiskFull)
                old = self.storage.snapshot()
                self.finish(commit)
                with closing(old), closing(self.storage.snapshot()) as now:
                    counts = [len(listed(shown)) for shown in (old, now)]
                self.assertEqual(counts, [counter, counter + 1])

    def test_without_an_index_no_other_process_can_open_it(self) -> None:
        """Another process would not see the locks, and could destroy the data."""
        self.close()
        with self.file_size_limit(INDEX_BYTES // 4):
            self.storage.open()
        for counter in range(1, 4):
            shown = [self.storage.snapshot() for _ in range(IDLE_SNAPSHOTS_MAX + 2)]
            self.put(version(B, counter, "b"))
            for snapshot in shown:
                snapshot.close()
            self.assertIn("database is locked", self.read_elsewhere())
        self.close()
        self.assertEqual(self.read_elsewhere(), "")
        self.storage.open()

    def read_elsewhere(self) -> str:
        """Read the database in another process, and return its error."""
        reading = (
            "import sqlite3, sys; connection = sqlite3.connect(sys.argv[1], timeout=0);"
            "connection.execute('SELECT * FROM version').fetchall()"
        )
        command = [sys.executable, "-c", reading, str(self.path / "kvs.sqlite")]
        done = subprocess.run(command, check=False, capture_output=True, text=True)
        return done.stderr

    def test_a_new_secret(self) -> None:
        """
        A store opens on a full disk, and records a new secret once there is space.
        """
        self.close()
        self.fingerprints = "f2", "f1"
        self.storage = self.in_directory(CallersThread())
        identity = self.path / "kvs.identity"
        with self.file_size_limit(100):
            self.storage.open()
            self.assertIn('"f1"', identity.read_text())
        self.put(version(B, 1))
        self.assertIn('"f2"', identity.read_text())

    def kill(self) -> None:
        """Leave what a killed process leaves, without the index of the log."""
        self.crash()
        (self.path / "kvs.sqlite-shm").unlink()

    def test_a_new_store_without_space(self) -> None:
        """A new store is refused on a full disk, and the error says why."""
        self.close()
        self.path = Path(self.mktemp())
        with self.file_size_limit(10):
            error = self.assertRaises(StoreRefused, self.make().open)
        self.assertIn("File too large", str(error))
        self.make().open()

    def test_a_disk_that_fails_is_not_full(self) -> None:
        """SQLite reports both with the same code."""
        error = apsw.exception_for(apsw.SQLITE_IOERR_WRITE)
        database = self.path / "kvs.sqlite"
        failing = explain(error, database)
        self.assertIsInstance(failing, StoreRefused)
        self.assertIn("the disk fails", str(failing))
        with self.file_size_limit(database.stat().st_size):
            self.assertIsInstance(explain(error, database), DiskFull)
            error = apsw.exception_for(apsw.SQLITE_IOERR_FSYNC)
            self.assertIsInstance(explain(error, database), StoreRefused)
        self.assertIsNone(explain(apsw.Error("no such table"), database))

    def lock(self) -> apsw.Connection:
        """Lock the database as a shell or a backup tool does."""
        other = apsw.Connection(str(self.path / "kvs.sqlite"))
        self.addCleanup(other.close)
        other.execute("BEGIN EXCLUSIVE")
        return other

    def test_a_lock_prevents_commits_only(self) -> None:
        """Reads go on, maintenance waits, and nothing breaks."""
        other = self.lock()
        commit = self.commits.of(insert=run_of(B, range(1, 50)))
        self.failureResultOf(self.storage.commit(commit), StoreLocked)
        self.storage.clean_up_idle()
        self.assertEqual(self.held(), [(A, 1)])
        other.execute("ROLLBACK")
        self.finish(commit)
        self.assertEqual(self.told, [])

    def test_a_start_waits_for_a_lock(self) -> None:
        """A start waits for another program's lock, even one that keeps readers out."""
        self.close()
        other = apsw.Connection(str(self.path / "kvs.sqlite"))
        other.execute("PRAGMA locking_mode = EXCLUSIVE")
        other.execute("BEGIN EXCLUSIVE")
        other.execute("CREATE TABLE other (name)")
        release = threading.Timer(1.0, other.close)
        release.start()
        self.check()
        self.storage = self.in_directory(CallersThread())
        self.storage.open()
        release.join()
        self.assertEqual(self.held(), [(A, 1)])
