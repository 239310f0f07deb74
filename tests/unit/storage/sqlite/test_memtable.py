"""Small commits, which are in the log until the database gets many as one (R62)."""

from __future__ import annotations

from contextlib import closing

import apsw
from msgspec.structs import replace

from tests.support.storage.commits import (
    A,
    B,
    C,
    dots,
    hash_of,
    listed,
    run_of,
    tombstone,
    version,
)
from tests.support.storage.sqlite.store_case import SqliteCase
from twisted_kvs.core.errors import DiskFull, StoreLocked
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.storage.log_records import LOG_FILE
from twisted_kvs.storage.sqlite.tables import memtable


class MemtableCase(SqliteCase):
    """A store whose database knows the actor ``A``."""

    def setUp(self) -> None:
        super().setUp()
        self.put(version(A, 1, "first"))
        self.put(remove=[(A, 1)])
        self.storage.flush_memtable()

    def database(self) -> closing[apsw.Connection]:
        return closing(apsw.Connection(str(self.path / "kvs.sqlite")))

    def in_database(self) -> int:
        """Return how many versions the database itself has."""
        with self.database() as connection:
            return int(connection.execute("SELECT count(*) FROM version").get)

    def assert_shows(self, count: int) -> None:
        """Assert that point reads, scans and a snapshot agree on the keys."""
        keys = [key for key, _ in self.storage.listed("")]
        self.assertEqual((len(keys), self.storage.count()), (count, count))
        self.assertTrue(all(map(self.storage.versions, keys)))
        with closing(self.storage.snapshot()) as snapshot:
            self.assertEqual(sorted(v.key for v in listed(snapshot)), keys)

    def recover(self) -> None:
        crashed = self.crash()
        assert isinstance(crashed, type(self.storage))
        self.storage = crashed
        self.storage.open()


class LoggedTests(MemtableCase):
    """Commits in a store of the present format."""

    def test_only_in_the_log(self) -> None:
        """All reads show such commits, also after ``kill -9``."""
        for counter in range(2, 12):
            self.put(version(A, counter, f"k{counter}"))
        self.put(remove=[(A, 2)])
        self.assert_shows(9)
        self.recover()
        self.assert_shows(9)
        self.assertEqual(self.in_database(), 0)

    def test_removal_after_a_scan(self) -> None:
        """The next scan lacks the row."""
        self.put(version(A, 2, "a"), version(A, 3, "b"))
        self.assert_shows(2)
        self.put(remove=[(A, 2)])
        self.assert_shows(1)

    def test_removal_of_a_stored_row(self) -> None:
        """No read shows it, although the database still has it."""
        self.put(version(A, 2, "a"))
        self.storage.flush_memtable()
        self.put(remove=[(A, 2)])
        self.assertEqual((self.storage.versions("a"), self.in_database()), ((), 1))
        self.assert_shows(0)

    def test_stop(self) -> None:
        """An orderly stop leaves everything in the database."""
        self.put(version(A, 2))
        self.close()
        self.assertEqual(
            (self.in_database(), (self.path / LOG_FILE).exists()), (1, False)
        )

    def test_flush_is_not_published(self) -> None:
        """Reads are the same while the database has the rows, and the memtable too."""
        self.put(version(A, 2, "a"), version(A, 3, "b"))
        self.storage.flush_memtable()
        self.put(version(A, 4, "a"), remove=[(A, 2)])
        assert self.storage._writer is not None
        self.storage._writer.flush()
        self.assert_shows(2)
        self.assertEqual(dots(self.storage.versions("a")), [(A, 4)])

    def test_marks_of_a_failed_commit(self) -> None:
        """A listing does not show a deleted value that the commit was to remove."""
        self.put(version(A, 2), tombstone(B, 5))
        assert self.storage._writer is not None
        self.storage._writer.marks.postpone()
        new = version(C, 1, past={A: 2, B: 5})
        commit = self.commits.of(insert=[new], remove=[(A, 2), (B, 5)])
        with self.file_size_limit(4096):
            self.failureResultOf(self.storage.commit(commit), DiskFull)
        listing = self.storage.listed("", deleted=False)
        self.assertNotIn([(A, 2)], [dots(siblings) for _, siblings in listing])

    def test_large_value_beside_the_log(self) -> None:
        """
        Preloading a large value does not erase the log, since its transactions do not
        flush the memtable.
        """
        self.put(version(A, 2))
        self.successResultOf(self.storage.preload(b"1" * 2 * LARGE_BYTES))
        self.assertTrue(any((self.path / LOG_FILE).read_bytes()))
        self.recover()
        self.assert_shows(1)

    def test_snapshot_of_an_unpublished_commit(self) -> None:
        """
        A snapshot shows such a commit whole, without the rows of the memtable that the
        commit removes.
        """
        self.put(version(A, 2))
        large = version(A, 3, value=b"1" * 2 * memtable.SMALL_BYTES)
        assert self.storage._writer is not None
        self.storage._writer.apply(self.commits.of(insert=[large], remove=[(A, 2)]))
        with closing(self.storage.snapshot()) as snapshot:
            self.assertEqual(
                (snapshot.state.vv, dots(listed(snapshot))), ({A: 3}, [large.dot])
            )

    def test_removed_versions_leave_the_checksum(self) -> None:
        """
        The checksum is right if a commit carries the versions that it removes, even if
        one of them is damaged.
        """
        old = run_of(A, range(2, 22), keys=20)
        self.put(*old)
        for first, damaged in ((22, False), (42, True)):
            new = run_of(A, range(first, first + 20), keys=20)
            if damaged:
                old[0] = replace(old[0], value=DAMAGED)
            commit = self.commits.of(insert=new, remove=dots(old))
            self.finish(replace(commit, removed=tuple(old)))
            self.assertEqual(self.storage.result.live_hash, hash_of(new))
            self.assertEqual(self.storage.count(), 20)
            old = new
        self.restart()
        self.assertEqual(dots(listed(self.storage.snapshot())), dots(old))

    def test_large_values_are_flushed_sooner(self) -> None:
        """Commits never wait for a flush of hundreds of megabytes."""
        value, most = b"1" * (memtable.SMALL_BYTES - 10), 0
        for counter in range(2, 100):
            self.put(version(A, counter, f"k{counter}", value=value))
            most = max(most, counter - 1 - self.in_database())
        self.assertTrue(2**19 < most * len(value) < 2**21, most)

    def test_locked_database(self) -> None:
        """Commits stop when a flush has failed, and none that was logged is lost."""
        assert self.storage._writer is not None
        self.storage._writer.flush_rows = 2
        with self.database() as other:
            other.execute("BEGIN IMMEDIATE")
            self.put(version(A, 2, "a"), version(A, 3, "b"))
            refused = self.storage.commit(self.commits.of(insert=[version(A, 4, "c")]))
            self.failureResultOf(refused, StoreLocked)
            self.assert_shows(2)
        self.put(version(A, 5, "d"))
        self.assertEqual(self.in_database(), 3)

    def test_commit_after_a_failed_one(self) -> None:
        """
        The next commit goes to the database, where it overwrites what the failed one
        has left.
        """
        large = version(A, 2, value=b"1" * 2 * memtable.SMALL_BYTES)
        with self.file_size_limit(4096):
            refused = self.storage.commit(self.commits.of(insert=[large]))
        self.failureResultOf(refused, DiskFull)
        self.storage.flush_memtable()
        self.put(version(A, 3))
        self.assertEqual(self.in_database(), 1)

    def test_full_disk(self) -> None:
        """A commit that the log refuses is shown nowhere, also after ``kill -9``."""
        self.put(version(A, 2, "a"))
        assert self.storage.log is not None
        commit = self.commits.of(insert=[version(A, 3, "b")])
        with self.file_size_limit(self.storage.log.size + 100):
            self.failureResultOf(self.storage.commit(commit), DiskFull)
        self.assert_shows(1)
        self.recover()
        self.assert_shows(1)


class ReleaseTests(MemtableCase):
    """Stores that release 0.7.0 has used."""

    def test_write_buffer(self) -> None:
        """
        The rows in an older release's write buffer are readable at once, and the first
        commit moves them.
        """
        self.put(version(A, 2, "a"), version(A, 3, "b"))
        self.close()
        with self.database() as connection:
            connection.execute(
                "INSERT INTO fresh SELECT * FROM version WHERE key = 'a';"
                "UPDATE version SET dot = dot - 1 WHERE key = 'a';"
                "INSERT INTO replaced SELECT dot FROM version WHERE key = 'a'"
            )
        self.storage = self.make()
        self.storage.open()
        self.assert_shows(2)
        self.put()
        self.assert_shows(2)
        with self.database() as connection:
            left = "SELECT dot FROM fresh UNION ALL SELECT dot FROM replaced"
            self.assertEqual(list(connection.execute(left)), [])

    def test_write_buffer_with_only_a_removal(self) -> None:
        """The removed row does not come back."""
        self.put(version(A, 2))
        self.close()
        with self.database() as connection:
            connection.execute("INSERT INTO replaced SELECT dot FROM version")
        self.storage = self.make()
        self.storage.open()
        self.assertEqual(self.storage.versions("k"), ())
