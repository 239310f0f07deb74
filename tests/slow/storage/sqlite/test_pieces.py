"""Large values, which the SQLite store keeps in pieces apart from their rows."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import TypeVar

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from tests.support.outlines import stored
from tests.support.storage.commits import A, B, hash_of, listed, uncompacted, version
from tests.support.storage.sqlite.closed_stores import narrowed, run_sql
from tests.support.storage.sqlite.store_case import SqliteCase
from twisted_kvs.core.errors import DiskFull, ValueDamaged
from twisted_kvs.core.gc.usage import usage_of
from twisted_kvs.core.settings import MIB
from twisted_kvs.core.values import CRDT, DAMAGED
from twisted_kvs.core.versions import unread_bytes
from twisted_kvs.storage.api import START, Expiry
from twisted_kvs.storage.sqlite.tables import pieces
from twisted_kvs.storage.sqlite.thread import CallersThread

T = TypeVar("T")
OLD, NEW = (b"\0x\0" + Random(seed).randbytes(2 * MIB + 5) for seed in (1, 2))


class PieceTests(SqliteCase):
    """A store with one large value."""

    def setUp(self) -> None:
        super().setUp()
        self.put(version(B, 1, "small"))
        self.put(version(A, 1, value=OLD))

    def stored_values(self) -> object:
        """Count the values that have pieces on disk."""
        return run_sql(self.path, "SELECT count(DISTINCT reference) FROM piece")[0][0]

    def preload(self, value: bytes) -> None:
        self.successResultOf(self.storage.preload(value))

    def overwrite(self, value: bytes, counter: int = 2) -> None:
        new = version(A, counter, past={A: counter - 1}, value=value)
        self.put(new, remove=[(A, counter - 1)])

    def assert_holds(self, value: bytes) -> None:
        for [found] in self.storage.versions("k"), dict(self.storage.listed(""))["k"]:
            self.assertTrue(self.storage.load(found).value == value)

    def restart(self) -> None:
        self.crash()
        self.storage = self.in_directory(CallersThread())
        self.storage.open()

    def test_like_any_value(self) -> None:
        """A preloaded value outlasts a crash, and counts with its size and its hash."""
        self.preload(NEW)
        self.assert_holds(OLD)
        self.overwrite(NEW)
        self.storage.end_preload(NEW)
        self.restart()
        self.assert_holds(NEW)
        versions = listed(self.storage.snapshot())
        self.assertEqual(self.storage.usage, usage_of(versions))
        self.assertEqual(self.storage.result.live_hash, hash_of(versions))
        self.assertEqual(self.storage.by_counter(A, 0, 9)[0].length, len(NEW))
        found = self.storage.versions_of(["k", "small"])
        self.assertEqual([*map(unread_bytes, found.values())], [len(NEW), 0])

    def test_both_kinds_of_hash(self) -> None:
        """A version keeps its kind of hash, so that all replicas have one checksum."""
        whole = version(A, 2, "new", value=NEW)
        self.put(sampled := replace(whole, sampled=True))
        self.assertNotEqual(hash_of([sampled]), hash_of([whole]))
        self.restart()
        versions = listed(self.storage.snapshot())
        self.assertEqual([one.key for one in versions if one.sampled], ["new"])
        self.assertEqual(self.storage.result.live_hash, hash_of(versions))

    def test_commit_is_short(self) -> None:
        """The commit of a preloaded value does not write it again."""
        self.preload(NEW)
        self.storage.clean_up_idle()
        self.put(version(A, 2, "other", value=NEW))
        self.assertLess(self.storage.wal_bytes, MIB / 10)
        self.assertTrue(stored(self.storage, "other")[0].value == NEW)

    def test_commit_between_pieces(self) -> None:
        """A commit may overtake the preloading of its value."""
        run, due = CallersThread.run, [NEW]

        def overtaken(thread: CallersThread, call: Callable[[], T]) -> Deferred[T]:
            done = run(thread, call)
            if due:
                self.overwrite(due.pop())
            return done

        self.patch(CallersThread, "run", overtaken)
        self.preload(NEW)
        self.storage.clean_up_idle()
        self.assert_holds(NEW)
        self.assertEqual(self.stored_values(), 1)

    def test_never_committed(self) -> None:
        """A value that is preloaded in vain takes no space, also after a crash."""
        for end in (lambda: self.storage.end_preload(NEW)), self.restart:
            self.preload(NEW)
            end()
            self.storage.clean_up_idle()
            self.assertEqual(self.stored_values(), 1)
            self.assert_holds(OLD)

    def test_space_is_reused(self) -> None:
        """Overwrites do not enlarge a store that never rests."""
        for counter in range(2, 12):
            self.overwrite(NEW, counter)
        self.assertEqual(self.stored_values(), 2)

    def test_each_removal_frees_space(self) -> None:
        """Pieces go with a small overwrite, a dropped delta, and all data."""
        self.overwrite(b"1")
        self.successResultOf(
            self.storage.commit(self.commits.part(1, [version(B, 2, value=NEW)]))
        )
        self.successResultOf(self.storage.commit(self.commits.drop(1)))
        self.storage.clean_up_idle()
        self.assertEqual(self.stored_values(), 0)
        self.overwrite(NEW, 3)
        self.successResultOf(self.storage.commit(self.commits.of(forget_all=True)))
        self.storage.clean_up_idle()
        self.assertLess(self.storage.size_bytes, MIB)

    def test_snapshot(self) -> None:
        """A peer gets the value of its snapshot, although that is deleted since."""
        self.patch(pieces, "SPARE_BYTES", 0)
        snapshot = self.storage.snapshot()
        self.overwrite(NEW)
        self.assertEqual(self.stored_values(), 1)
        self.assertTrue(listed(snapshot, {B: 1})[0].value == OLD)

    def test_full_disk(self) -> None:
        """The old value stays, and the write succeeds once there is room."""
        self.storage.clean_up_idle()
        with self.file_size_limit(3 * MIB // 2):
            self.preload(NEW)
            commit = self.commits.of(insert=[version(A, 2, value=NEW)], remove=[(A, 1)])
            self.failureResultOf(self.storage.commit(commit), DiskFull)
        self.assert_holds(OLD)
        self.overwrite(NEW)
        self.storage.clean_up_idle()
        self.assert_holds(NEW)
        self.assertEqual(self.stored_values(), 1)

    def test_damage(self) -> None:
        """Changed, missing and misplaced pieces are noticed, as is a changed row."""
        changes = (
            "UPDATE piece SET content = zeroblob(length(content)) WHERE position = 0",
            f"DELETE FROM piece WHERE position = {2 * MIB}",
            f"UPDATE piece SET position = {MIB + 1} WHERE position = 0",
            "UPDATE version SET expires = 7 WHERE key = 'k'",
            "UPDATE version SET value = value + 1 WHERE key = 'k'",
        )
        for counter, change in enumerate(changes, 2):
            self.overwrite(NEW, counter)
            run_sql(self.path, change)
            self.assert_holds(DAMAGED)
            self.assertRaises(ValueDamaged, self.visible)

    def test_compaction_reads_few(self) -> None:
        """Only a CRDT is read to drop its past; expired values come one at a time."""
        self.overwrite(NEW)
        self.put(version(A, 3, "crdt", past={A: 2}, value=CRDT + NEW))
        found = self.storage.pasts({A: 3}, START, versions_max=9)
        assert found and found[0]
        self.successResultOf(
            self.storage.commit(self.commits.of(forget_ranges=[found[0]]))
        )
        self.assertEqual(uncompacted(self.storage, {A: 3}), [["crdt"]])
        self.put(
            *[replace(version(B, n, str(n), value=NEW), expires=5) for n in (2, 3)]
        )
        expired = self.storage.expiring(Expiry(9, START), versions_max=9, bytes_max=MIB)
        self.assertEqual(len(expired), 1)

    def test_split(self) -> None:
        """After a split into groups, only the group of its key has the value."""
        self.close()
        places = [Path(self.mktemp()) for _ in range(2)]
        _, self.storage = narrowed(self.path, places, frozenset("k"))
        self.assertEqual(run_sql(places[0], "SELECT * FROM piece"), [])
        self.path = places[1]
        self.storage.open()
        self.assert_holds(OLD)
        self.overwrite(NEW)
        self.storage.clean_up_idle()
        self.assertEqual(self.stored_values(), 1)
