"""
No transaction erases more than a slice of long values, whatever removes them (R64).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import TypeVar

import apsw
from msgspec.structs import replace

from tests.storage.commits import A, B, dots, hash_of, listed, tombstone, version
from twisted_kvs.core.crdt.contents import ValueKind, kind_of
from twisted_kvs.core.errors import DiskFull
from twisted_kvs.core.unread import is_unread
from twisted_kvs.core.values import CRDT
from twisted_kvs.core.versions import Version
from twisted_kvs.storage.api import START
from twisted_kvs.storage.sqlite import store, writing
from twisted_kvs.storage.sqlite.tables import memtable
from twisted_kvs.storage.sqlite.writing import CommitWriter

from .store_case import SECRET, WAL, FilesCase

T = TypeVar("T")
COUNT, VALUE = 40, SECRET * 8000
SLICE_BYTES = 2 * len(VALUE)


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
            map(storage.outline, keys),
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


class OutlineTests(ReplacedCase):
    """The replica has not loaded the values that it replaces."""

    def test_values_stay_until_the_commit_is_published(self) -> None:
        """Until then a read shows them, although the store's thread cleans up."""
        unread = [one for old in self.old for one in self.storage.outline(old.key)]
        self.assertTrue(all(map(is_unread, unread)))
        commit = self.commits.of(insert=self.tombstones, remove=dots(unread))
        self.writer.apply(replace(commit, removed=tuple(unread), has_unread=True))
        self.assertFalse(self.writer.replaced.can_erase)
        self.writer.flush()
        self.assertEqual({self.storage.with_value(v).value for v in unread}, {VALUE})
        self.assertEqual(self.writer.tally.live_hash, hash_of(self.tombstones))

    def test_values_that_a_stage_hides(self) -> None:
        """A read gets the staged tombstone, and does not load the value behind it."""
        self.stage(1, *self.tombstones[1:])
        self.finish(self.commits.validate(1, {B: COUNT}))
        self.assertTrue(self.storage.versions(self.old[0].key)[0].value == VALUE)
        # The query that loads the values now finds nothing.
        self.patch(store, "STORED_OF_KEY", "SELECT ? WHERE false")
        found = [self.held(one.key) for one in self.old[1:]]
        self.assertEqual(found, [[one.dot] for one in self.tombstones[1:]])

    def test_failed_commit_holds_nothing(self) -> None:
        """On a full disk, the values of earlier deletes are still erased."""
        self.writer.apply(self.commits.of(remove=dots(self.old[1:])))
        self.writer.flush()

        def fail(*_: object) -> None:
            raise DiskFull("no room")

        self.patch(CommitWriter, "_change", fail)
        commit = replace(self.commits.of(remove=dots(self.old[:1])), has_unread=True)
        self.assertRaises(DiskFull, self.writer.apply, commit)
        self.assertTrue(self.writer.replaced.can_erase)

    def test_crdt(self) -> None:
        """An unread CRDT shows its kind, also if it is in pieces; a list is read."""
        for counter, value in enumerate((VALUE, VALUE * 30), 98):
            self.put(version(A, counter, f"h{counter}", value=CRDT + b"h" + value))
            [found] = self.storage.outline(f"h{counter}")
            self.assertTrue(is_unread(found))
            self.assertIs(kind_of(found.value or b""), ValueKind.HASH)
        self.put(version(A, 100, "list", value=CRDT + b"l" + VALUE))
        self.assertFalse(is_unread(self.storage.outline("list")[0]))
