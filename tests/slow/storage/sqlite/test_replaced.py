"""
No transaction erases more than a slice of long values, whatever removes them (R64).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import TypeVar

import apsw
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from tests.support.outlines import stored
from tests.support.storage.commits import (
    A,
    B,
    dots,
    hash_of,
    listed,
    tombstone,
    version,
)
from tests.support.storage.sqlite.closed_stores import run_sql
from tests.support.storage.sqlite.store_case import SECRET, WAL, FilesCase
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.errors import DiskFull
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.unread import LONG_BYTES, Unread
from twisted_kvs.core.values import CRDT
from twisted_kvs.core.versions import Version
from twisted_kvs.storage.api import START
from twisted_kvs.storage.sqlite import writing
from twisted_kvs.storage.sqlite.queries.outlines import RowReader
from twisted_kvs.storage.sqlite.tables import memtable
from twisted_kvs.storage.sqlite.tables.replaced import DUE_BYTES
from twisted_kvs.storage.sqlite.writing import CommitWriter

T = TypeVar("T")
COUNT, VALUE = 40, SECRET * 8000
SLICE_BYTES = 2 * len(VALUE)
FEW = DUE_BYTES // len(VALUE)


class ReplacedCase(FilesCase):
    """A store with long values, which measures what each transaction writes."""

    def setUp(self) -> None:
        self.patch(writing, "SLICE_BYTES", SLICE_BYTES)
        super().setUp()
        self.old = [version(A, n, f"k{n}", value=VALUE) for n in range(1, COUNT + 1)]
        self.put(*self.old)
        self.tombstones = [
            replace(tombstone(B, one.counter, one.key), past={A: COUNT})
            for one in self.old
        ]
        self.storage.clean_up_idle()
        self.largest = 0
        transact = CommitWriter._in_transaction

        def measured(writer: CommitWriter, change: Callable[[], T], **more: bool) -> T:
            writer.space.truncate_wal()
            result = transact(writer, change, **more)
            self.largest = max(self.largest, (self.path / WAL).stat().st_size)
            return result

        self.patch(CommitWriter, "_in_transaction", measured)

    @property
    def writer(self) -> CommitWriter:
        assert self.storage._writer is not None
        return self.storage._writer

    def waiting(self) -> object:
        """Count the rows that are removed and not erased."""
        return run_sql(self.path, "SELECT count(*) FROM replaced")[0][0]

    def assert_erased_in_slices(self, bytes_max: int = 3 * SLICE_BYTES) -> None:
        self.storage.clean_up_idle()
        self.assertTrue(0 < self.largest < bytes_max, self.largest)
        self.assertEqual(self.storage.usage.data, 0)
        self.kill()
        holders = [
            one.name for one in self.path.iterdir() if SECRET in one.read_bytes()
        ]
        self.assertEqual(holders, [])


class BoundTests(ReplacedCase):
    """Each way to remove many long values."""

    def test_one_commit(self) -> None:
        """One DEL names all keys."""
        self.put(*self.tombstones, remove=dots(self.old))
        self.assert_erased_in_slices()

    def test_small_commits(self) -> None:
        """The log gets each DEL, and the database gets them by their bytes."""
        self.patch(self.writer, "flush_rows", SLICE_BYTES // memtable.BYTES_OF_ROW)
        for old, new in zip(self.old, self.tombstones, strict=True):
            self.put(new, remove=[old.dot])
            self.assertLessEqual(self.writer.memtable.length, 2)
        self.assert_erased_in_slices()

    def test_log_of_the_last_process(self) -> None:
        """Release 0.8.0 has logged all deletes, and has died of their flush."""
        self.patch(memtable, "BYTES_OF_ROW", 2**30)
        for old, new in zip(self.old, self.tombstones, strict=True):
            self.put(new, remove=[old.dot])
        self.kill()
        self.storage.open()
        self.assertEqual(self.writer.memtable.length, COUNT - 1)
        self.put()
        self.assert_erased_in_slices()

    def test_fold(self) -> None:
        """A delta in parts brings the tombstones."""
        self.finish(self.commits.part(1, self.tombstones))
        self.finish(self.commits.validate(1, {B: COUNT}))
        self.finish(self.commits.of(fold=COUNT))
        self.assert_erased_in_slices()

    def test_demotion(self) -> None:
        """A replica becomes a proxy, and drops all its data."""
        self.finish(self.commits.of(forget_all=True))
        self.assertLess(self.largest, SLICE_BYTES)
        self.assert_erased_in_slices()

    def test_compaction_counts_siblings(self) -> None:
        """A slice of tombstones ends at its bytes, if long values are beside them."""
        self.put(*[replace(one, past={}) for one in self.tombstones])
        keys, _ = self.storage.uncompacted(
            {B: COUNT}, START, versions_max=COUNT, bytes_max=SLICE_BYTES + 100
        )
        self.assertEqual(len(keys), 2)


class WaitingTests(ReplacedCase):
    """The values are removed, and nearly all of them wait to be erased."""

    def setUp(self) -> None:
        super().setUp()
        self.stopped = self.patch(type(self.storage), "_maintain", lambda *_: None)
        self.put(*self.tombstones, remove=dots(self.old))

    def assert_shows(self, expected: list[Version]) -> None:
        storage, keys = self.storage, [one.key for one in self.old]
        with closing(storage.snapshot()) as snapshot:
            self.assertEqual(dots(listed(snapshot)), dots(expected))
        for found in (
            map(storage.versions, keys),
            storage.versions_of(
                [one.key for one in expected if not one.value]
            ).values(),
            (siblings for _, siblings in storage.listed("")),
        ):
            shown = [one for siblings in found for one in siblings if not one.value]
            self.assertEqual(len(shown), len([v for v in expected if not v.value]))
        live = [one.key for one in expected if one.value]
        self.assertEqual(storage.keys("", COUNT), live)
        self.assertEqual([one.key for one in storage.by_key("")], live)
        self.assertEqual(storage.result.live_hash, hash_of(expected))

    def test_no_query_finds_them(self) -> None:
        """That also holds after ``kill -9``, and the next process erases them."""
        self.assert_shows(self.tombstones)
        self.put(remove=dots(self.tombstones))
        self.kill()
        self.storage.open()
        self.assert_shows([])
        self.assertEqual([self.storage.versions(v.key) for v in self.old], [()] * COUNT)
        self.stopped.restore()
        self.assert_erased_in_slices()

    def test_same_version_again(self) -> None:
        """A version can return while its old row waits, and then stays."""
        self.put(self.old[-1], remove=dots(self.tombstones))
        self.stopped.restore()
        self.storage.clean_up_idle()
        self.assert_shows(self.old[-1:])

    def test_release_reads_them_as_removed(self) -> None:
        """The last release leaves out the dots in ``replaced``, so a rollback works."""
        with closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as connection:
            query = (
                "SELECT count(*) FROM version WHERE length(value) AND dot %s replaced"
            )
            self.assertGreater(connection.execute(query % "IN").get, COUNT // 2)
            self.assertEqual(connection.execute(query % "NOT IN").get, 0)


class FewBytesTests(ReplacedCase):
    """Less than ``DUE_BYTES`` are not worth a transaction of their own."""

    def remove(self, count: int) -> None:
        self.patch(writing, "SMALL_ROWS", -1)  # No commit goes into the log.
        self.put(remove=dots(self.old[:count]))

    def test_they_wait_for_the_next_transaction(self) -> None:
        self.remove(2)
        self.assertEqual(self.waiting(), 2)
        self.put()
        self.assertEqual(self.waiting(), 0)

    def test_idle_store_erases_them(self) -> None:
        """It erases all, also if that takes several slices."""
        self.remove(FEW)
        self.assertEqual(self.waiting(), FEW)
        self.storage.clean_up_idle()
        self.assertEqual(self.waiting(), 0)

    def test_more_are_erased_at_once(self) -> None:
        self.remove(COUNT)
        self.assertIn(self.waiting(), range(FEW + 1))

    def test_store_that_saves_space_does_not_wait(self) -> None:
        self.patch(self.writer.space, "saves_space", True)
        self.remove(2)
        self.assertEqual(self.waiting(), 0)


class OutlineTests(ReplacedCase):
    """The replica may load a removed value until the commit's callbacks have run."""

    def removal(self, *keys: str) -> Commit:
        """Return the commit of a replica that has not loaded the values."""
        unread = tuple([one for key in keys for one in self.storage.versions(key)])
        self.assertEqual([type(one.value) for one in unread], [Unread] * len(keys))
        commit = self.commits.of(remove=[one.dot for one in unread])
        return replace(commit, removed=unread)

    def loaded_in_callback(self, commit: Commit) -> set[bytes | None]:
        """Store a commit; its callback cleans up, and then loads what was removed."""

        def load(_: object) -> set[bytes | None]:
            self.storage.clean_up_idle()
            self.assertEqual([v for v in commit.removed if self.held(v.key)], [])
            return {self.storage.load(one).value for one in commit.removed}

        # With a real thread, the caller adds its callback before the commit ends.
        thread, written = self.storage._thread, Deferred[None]()
        run = thread.run
        late = self.patch(
            thread, "run", lambda work: written.addCallback(lambda _: run(work))
        )
        loaded = self.storage.commit(commit).addCallback(load)
        late.restore()
        written.callback(None)
        return self.successResultOf(loaded)

    def test_values_stay_until_the_commit_is_published(self) -> None:
        """Until then a read shows them, although the store's thread cleans up."""
        commit = self.removal(*[one.key for one in self.old])
        self.assertEqual(self.loaded_in_callback(commit), {VALUE})
        self.assertEqual(self.storage.result.live_hash, hash_of([]))
        self.assert_erased_in_slices()

    def test_removal_through_the_log(self) -> None:
        """The flush that follows the commit keeps the row, and erases it later."""
        self.put(remove=dots(self.old[1:]))
        self.storage.clean_up_idle()
        self.put()  # A commit allows the log again.
        logged = self.watch_log()
        self.assertEqual(self.loaded_in_callback(self.removal("k1")), {VALUE})
        self.assertEqual((len(logged), self.waiting()), (1, 1))
        self.assert_erased_in_slices()

    def assert_loads_logged_row(self, *, rows_max: int) -> None:
        value = SECRET * (LONG_BYTES // len(SECRET) + 1)
        self.put(remove=dots(self.old))
        self.storage.clean_up_idle()
        self.put()
        logged = self.watch_log()
        self.put(version(A, COUNT + 1, "new", value=value))
        self.assertEqual(len(logged), 1)
        self.patch(writing, "SMALL_ROWS", rows_max)
        self.assertEqual(self.loaded_in_callback(self.removal("new")), {value})
        self.assertEqual(len(logged), 1 + rows_max)
        self.assert_erased_in_slices()

    def test_row_that_was_only_in_the_memtable(self) -> None:
        """The log gets the write and its removal, so the database never has the row."""
        self.assert_loads_logged_row(rows_max=1)

    def test_row_that_its_removal_flushes(self) -> None:
        self.assert_loads_logged_row(rows_max=0)

    def watch_log(self) -> list[bytes]:
        """Return a list that gets each commit which goes into the log."""
        logged, append = list[bytes](), self.log.append_commit

        def noting(commit: bytes) -> None:
            logged.append(commit)
            append(commit)

        self.patch(self.log, "append_commit", noting)
        return logged

    def test_next_commit_erases_no_held_row(self) -> None:
        """A callback may begin the next commit, which holds only its own rows."""
        first = self.removal(*[one.key for one in self.old[1:]])
        second = self.removal("k1")
        for commit in first, second:
            self.writer.apply(commit)
        self.writer.flush()
        self.assertFalse(self.writer.replaced.is_due)
        self.assertEqual(self.waiting(), COUNT)
        self.writer.replaced.release(first.number)
        for _ in range(COUNT):
            self.writer.flush()
        self.assertEqual(self.waiting(), 1)
        self.assertEqual(self.storage.load(second.removed[0]).value, VALUE)

    def test_failed_commit_holds_nothing(self) -> None:
        """On a full disk, the values of earlier deletes are still erased."""
        earlier = self.commits.of(remove=dots(self.old[1:]))
        self.writer.apply(earlier)
        self.writer.replaced.release(earlier.number)
        self.writer.flush()

        def fail(*_: object) -> None:
            raise DiskFull("no room")

        # The commit fails after it has removed its row.
        self.patch(writing, "make_record", fail)
        self.assertRaises(DiskFull, self.writer.apply, self.removal("k1"))
        self.assertTrue(self.writer.replaced.is_due)


class LookupTests(ReplacedCase):
    """A lookup reads no long value."""

    def test_values_that_a_stage_hides(self) -> None:
        """A read gets the staged tombstone, and does not load the value behind it."""
        self.stage(1, *self.tombstones[1:])
        self.finish(self.commits.validate(1, {B: COUNT}))
        self.assertTrue(stored(self.storage, self.old[0].key)[0].value == VALUE)
        self.patch(RowReader, "load", self.fail)
        found = [self.held(one.key) for one in self.old[1:]]
        self.assertEqual(found, [[one.dot] for one in self.tombstones[1:]])

    def test_crdt(self) -> None:
        """An unread CRDT shows its kind, also if it is in pieces."""
        for counter, (start, kind, value) in enumerate(
            [
                (b"h", ValueKind.HASH, VALUE),
                (b"h", ValueKind.HASH, VALUE * 30),
                (b"l", ValueKind.LIST, VALUE),
            ],
            98,
        ):
            self.put(version(A, counter, f"c{counter}", value=CRDT + start + value))
            [found] = self.storage.versions(f"c{counter}")
            self.assertIsInstance(found.value, Unread)
            self.assertIs(found.kind, kind)
