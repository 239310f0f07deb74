"""A store in a directory whose files are removed, replaced or damaged while in use."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from errno import EACCES
from pathlib import Path

import apsw
from twisted.python.failure import Failure

from tests.support.storage.commits import A, B, listed, run_of, version
from tests.support.storage.sqlite.store_case import SqliteCase
from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.storage.api import START
from twisted_kvs.storage.faults import is_damage
from twisted_kvs.storage.sqlite.file_space import MaintenanceTask
from twisted_kvs.storage.sqlite.tables.memtable import StoreConnection
from twisted_kvs.storage.sqlite.tables.schema import PAGE_BYTES


class LostStoreTests(SqliteCase):
    """What is done to the files of a store that is in use."""

    def setUp(self) -> None:
        super().setUp()
        self.told: list[Failure] = []
        self.storage.when_broken(self.told.append)

    def test_a_commit_to_a_directory_that_was_removed_fails(self) -> None:
        """Nothing is acknowledged that no start would find again."""
        self.put(version(A, 1))
        shutil.rmtree(self.path)
        failure = self.failureResultOf(self.storage.commit(self.commits.of()))
        self.assertIn(f"{self.path}/kvs.commits: was removed", str(failure.value))

    def test_so_does_one_to_files_that_were_removed(self) -> None:
        """
        A commit fails if any one file of the store was removed, even if it is made
        anew.
        """
        for counter, name in enumerate(("kvs.sqlite", "kvs.sqlite-wal"), 1):
            self.put(version(A, counter))
            (self.path / name).rename(self.path / "away")
            self.assert_refused("was removed")
            (self.path / "away").rename(self.path / name)
        self.put(version(A, 3))
        (self.path / "kvs.lock").unlink()
        (self.path / "kvs.lock").touch()
        self.assert_refused("kvs.lock: was removed")

    def test_so_does_one_to_a_database_that_was_replaced(self) -> None:
        """A commit fails if a backup has replaced the database of an open store."""
        self.put(version(A, 1))
        database = self.path / "kvs.sqlite"
        shutil.copy(database, self.path / "backup")
        (self.path / "backup").rename(database)
        self.assert_refused("was replaced")

    def test_what_is_put_there_while_it_is_closed_is_used(self) -> None:
        """A backup may replace the database of a closed store."""
        self.put(version(A, 1))
        self.close()
        database = self.path / "kvs.sqlite"
        shutil.copy(database, self.path / "backup")
        (self.path / "backup").rename(database)
        self.storage.open()
        self.put(version(A, 2))

    def test_and_one_to_files_that_cannot_be_looked_at(self) -> None:
        """A commit fails if the system cannot examine the store's files."""
        self.put(version(A, 1))
        self.patch(os, "stat", self.denied)
        self.assert_refused("Permission denied")

    def denied(self, path: str | Path) -> None:
        """Be a disk that is broken."""
        raise PermissionError(EACCES, os.strerror(EACCES), str(path))

    def assert_refused(self, why: str) -> None:
        """A commit fails, and says why."""
        commit = self.commits.of()
        failure = self.failureResultOf(self.storage.commit(commit), StoreRefused)
        self.assertIn(why, str(failure.value))
        self.assertIn(str(self.path), str(failure.value))

    def damage(self) -> None:
        """Overwrite nearly all of the database, which was not read yet."""
        for n in range(1, 300):
            self.put(version(A, n, f"k{n}", value=b"1" * 500))
        # Else the rows would be read from the log.
        self.storage.clean_up_idle()
        self.restart()
        self.told.clear()
        self.storage.when_broken(self.told.append)
        database = self.path / "kvs.sqlite"
        pages = database.stat().st_size // PAGE_BYTES
        with database.open("r+b") as file:
            file.seek(PAGE_BYTES)
            file.write(bytes(range(256)) * (PAGE_BYTES // 256) * (pages - 1))

    def assert_told(self) -> None:
        """Damage was told once, and no commit goes on."""
        [failure] = self.told
        self.assertIn(f"{self.path}/kvs.sqlite: damaged", str(failure.value))
        self.failureResultOf(self.storage.commit(self.commits.of()), StoreRefused)

    def test_who_reads_damaged_pages_tells(self) -> None:
        """Damage is reported once to each listener, also to a later one."""
        self.damage()
        for key in ("k7", "k8"):
            self.assertRaises(apsw.Error, self.storage.versions, key)
        self.assert_told()
        later: list[Failure] = []
        self.storage.when_broken(later.append)
        self.assertEqual(later, self.told)

    def test_other_errors_are_no_damage(self) -> None:
        """Such an error goes to the caller, and the store stays in use."""
        self.put(version(A, 1))
        empty = StoreConnection(":memory:")
        swapped = self.patch(self.storage._rows, "_connection", empty)
        self.assertRaises(apsw.Error, self.storage.versions, "k")
        empty.close()
        swapped.restore()
        self.assertEqual((self.told, self.held()), ([], [(A, 1)]))

    def test_whoever_it_is_tells(self) -> None:
        """Reads of keys, stages, uncompacted versions and deltas all report damage."""
        self.damage()
        whole = self.path / "kvs.sqlite"
        damaged = whole.read_bytes()
        reads: list[Callable[[], object]] = [
            lambda: self.storage.versions("k7"),
            lambda: self.storage.staged(1, "k9"),
            lambda: self.storage.uncompacted(
                {A: 1000}, START, versions_max=9, bytes_max=9999
            ),
            lambda: listed(self.storage.snapshot()),
            lambda: self.storage.snapshot().live(START, dots_max=9),
        ]
        for number, read in enumerate(reads):
            self.told.clear()
            self.storage._broken = None
            self.assertRaises(apsw.Error, read)
            self.assertEqual(len(self.told), 1, number)
        self.assertEqual(whole.read_bytes(), damaged)

    def test_a_snapshot_that_cannot_be_made_tells(self) -> None:
        """The store reports damage also if its whole file is overwritten."""
        self.put(version(A, 1))
        self.storage.clean_up_idle()
        database = self.path / "kvs.sqlite"
        size = database.stat().st_size
        for snapshot in list(self.storage._idle):
            snapshot.close()
        self.storage._idle.clear()
        with database.open("r+b") as file:
            file.write(b"x" * size)
        self.assertRaises(apsw.Error, self.storage.snapshot)
        self.assertEqual(len(self.told), 1)

    def test_a_commit_that_meets_damage_says_so(self) -> None:
        """The commit fails with our own error, since that of SQLite names no file."""
        self.damage()
        over = [version(B, n, f"k{n}", past={A: 1000}) for n in range(1, 50)]
        gone = [(A, n) for n in range(1, 50)]
        failure = self.failureResultOf(
            self.storage.commit(self.commits.of(insert=over, remove=gone))
        )
        self.assertIsInstance(failure.value, StoreRefused)
        self.assertIn("damaged", str(failure.value))

    def test_tending_that_meets_damage_says_so(self) -> None:
        """Damage found by the idle clean-up is reported, and stops all commits."""
        self.stage(1, *run_of(B, range(1, 3000)))
        self.finish(self.commits.drop(1))
        self.damage()
        self.storage.clean_up_idle()
        self.assert_told()

    def test_maintenance_that_misses_the_files_says_so(self) -> None:
        """
        The error names the removed file; SQLite only says that it cannot open one.
        """
        self.put(version(A, 1))
        shutil.rmtree(self.path)
        self.storage._maintain(MaintenanceTask.CHECKPOINT)
        [failure] = self.told
        self.assertIn(f"{self.path}/kvs.sqlite: was removed", str(failure.value))

    def test_what_is_damage(self) -> None:
        """
        Corruption and read errors are damage; a lack of room, locks or memory is not.
        """
        for name, wanted in (
            ("CORRUPT", True),
            ("CORRUPT_VTAB", True),
            ("NOTADB", True),
            ("IOERR_READ", True),
            ("IOERR_SHORT_READ", True),
            ("IOERR_WRITE", False),
            ("IOERR_SHMSIZE", False),
            ("FULL", False),
            ("BUSY", False),
            ("NOMEM", False),
        ):
            error = apsw.exception_for(getattr(apsw, f"SQLITE_{name}"))
            self.assertEqual(is_damage(error), wanted, name)
        self.assertFalse(is_damage(apsw.Error("of apsw's own")))
