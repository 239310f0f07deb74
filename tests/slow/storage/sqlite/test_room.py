"""The room on the disk: what is given back, and the stores of older programs."""

from __future__ import annotations

import gc
import shutil
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
from msgspec import structs
from twisted.internet.task import Clock

from tests.support.sources import RELEASES
from tests.support.storage.commits import (
    NAME,
    A,
    B,
    as_live,
    dots,
    fence_of,
    hash_of,
    listed,
    run_of,
    uncompacted,
    version,
)
from tests.support.storage.sqlite.store_case import SqliteCase
from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import DiskFull
from twisted_kvs.core.formats.protocol import PROTOCOL_MIN, PROTOCOL_VERSION
from twisted_kvs.core.replica.state import Commit, ReplicaState
from twisted_kvs.core.versions import Version, key_hash
from twisted_kvs.storage.sqlite import file_space, heap
from twisted_kvs.storage.sqlite.cleanup_timer import IDLE_AFTER_S
from twisted_kvs.storage.sqlite.heap import trim_heap
from twisted_kvs.storage.sqlite.queries.lookups import EXPIRING
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.tables.migrations import FORMAT_RELEASED
from twisted_kvs.storage.sqlite.tables.schema import connect
from twisted_kvs.storage.sqlite.thread import CallersThread

VALUE = b'"' + b"1" * 98 + b'"'
FORMAT_2 = RELEASES / "660ef8e/stores.tar.xz"


class _Room(SqliteCase):
    def fill(self, counters: Sequence[int], *, size: int = 500) -> None:
        """Store versions of 100 bytes, each with a past, under keys of their own."""
        for start in range(0, len(counters), size):
            self.put(
                *(
                    version(A, n, f"key {n * 7919 % 100003}", past={B: 1}, value=VALUE)
                    for n in counters[start : start + size]
                )
            )

    def take_away(self, counters: Sequence[int], *, size: int = 500) -> None:
        """Remove them again."""
        for start in range(0, len(counters), size):
            self.put(remove=[(A, n) for n in counters[start : start + size]])

    def forget_pasts(self, counters: Sequence[int]) -> None:
        """Let them lose their pasts."""
        self.finish(self.commits.of(forget_pasts=[(A, n) for n in counters]))

    def database_bytes(self) -> int:
        return (self.path / "kvs.sqlite").stat().st_size


class GiveBackTests(_Room):
    """A file that shrinks."""

    def size_of_fresh_store(self, counters: Sequence[int]) -> int:
        """Return what a store takes that never held anything else."""
        used, self.path = self.path, Path(self.mktemp())
        other, self.storage = self.storage, self.in_directory(CallersThread())
        self.storage.open()
        self.fill(counters)
        self.forget_pasts(counters)
        self.storage.clean_up_idle()
        size = self.storage.size_bytes
        self.close()
        self.storage, self.path = other, used
        return size

    def test_at_rest_the_heap_is_trimmed(self) -> None:
        """
        An idle store trims the heap, since scattered memory is not returned otherwise.
        """
        trims: list[str] = []
        self.patch(file_space, "trim_heap", lambda: trims.append("trimmed"))
        self.put(version(A, 1, "k"))
        self.assertEqual(trims, [])
        self.storage.clean_up_idle()
        self.assertEqual(trims, ["trimmed"])

    def test_a_heap_can_be_trimmed(self) -> None:
        """``trim_heap`` raises no error, even if the C library cannot trim."""
        trim_heap()
        self.patch(heap, "_trim", None)
        trim_heap()

    def test_store_shrinks_to_what_is_live(self) -> None:
        """Written and deleted ten times over, a store is as small as a fresh one."""
        kept: list[int] = []
        for turn in range(10):
            counters = list(range(1 + 1000 * turn, 1001 + 1000 * turn))
            self.fill(counters)
            # Scattered over all pages, most of them in the last turn.
            kept += counters[turn :: 2 if turn == 9 else 20]
            left = set(kept)
            self.take_away([n for n in counters if n not in left])
        self.forget_pasts(kept)
        before = self.storage.size_bytes
        self.storage.clean_up_idle()
        fresh = self.size_of_fresh_store(kept)
        self.assertLess(self.storage.size_bytes, 1.1 * fresh)
        self.assertGreater(before, 4 * fresh)
        self.assertEqual(dots(self.visible()), [(A, n) for n in kept])
        self.take_away(kept)
        self.storage.clean_up_idle()
        self.assertLess(self.storage.size_bytes, 1.1 * self.size_of_fresh_store([]))
        self.restart()
        self.assertEqual(self.visible(), [])

    def test_forgetting_all_gives_the_room_back(self) -> None:
        """A demoted node that dropped its data takes no room for it any more."""
        self.fill(range(1, 5001))
        self.finish(self.commits.of(forget_all=True))
        self.storage.clean_up_idle()
        self.assertLess(self.storage.size_bytes, 1.1 * self.size_of_fresh_store([]))

    def test_room_is_given_back_while_commits_go_on(self) -> None:
        """A busy node need not rest for its file to shrink."""
        self.fill(range(1, 20001))
        full = self.database_bytes()
        self.take_away(range(1, 18001))
        assert self.storage._writer is not None
        self.storage._writer.erase_soon()  # As each minute.
        for n in range(20001, 20801):
            self.fill([n])
        self.assertLess(self.database_bytes(), 0.8 * full)
        self.assertEqual(len(self.visible()), 2800)
        self.assertEqual(self.storage.result.live_hash, hash_of(self.visible()))

    def test_snapshot_stays_while_room_is_given_back(self) -> None:
        """A delta under way is served from the pages that were moved."""
        self.fill(range(1, 3001))
        snapshot = self.storage.snapshot()
        self.take_away(range(1, 3001))
        self.storage.clean_up_idle()
        self.put(version(B, 1))
        self.assertEqual(len(listed(snapshot)), 1000 * 3)
        snapshot.close()
        full = self.storage.size_bytes
        self.storage.clean_up_idle()
        self.assertLess(self.storage.size_bytes, full / 4)
        self.assertEqual(dots(self.visible()), [(B, 1)])

    def test_settled_store_has_an_empty_index(self) -> None:
        """When nothing is left to be settled, nothing has to be looked through."""
        self.fill(range(1, 2001))
        self.forget_pasts(range(1, 2001))
        self.assertEqual(uncompacted(self.storage, {A: 2000}), [[]])
        connection = apsw.Connection(str(self.path / "kvs.sqlite"))
        (plan,) = connection.execute(
            "EXPLAIN QUERY PLAN SELECT dot FROM version INDEXED BY version_unsettled"
            " WHERE stage = 0 AND (past IS NOT NULL OR length(value) = 0)"
            " AND dot > 5 AND dot <= 9 ORDER BY dot"
        ).fetchall()
        connection.close()
        self.assertIn("(stage=? AND rowid>? AND rowid<?)", plan[3])

    def test_rewrites_on_btrfs(self) -> None:
        """The store avoids rewrites only on btrfs, and only while the disk is full."""
        reserve, found = self.storage._reserve, []
        for reserve.is_cow, reserve.missing_bytes in (True, 1), (True, 0), (False, 1):
            found.append(self.storage.avoids_rewrites)
        self.assertEqual(found, [True, False, False])

    def test_forgotten_connection(self) -> None:
        """
        The garbage collector closes the files of a forgotten connection.  The simulator
        needs that, since it drops thousands of stores.
        """
        connection = connect(self.path / "kvs.sqlite")
        connection.execute("BEGIN IMMEDIATE")  # So closing it calls the rollback hook.
        cycle = list[object]([connection])
        cycle.append(cycle)
        del connection, cycle
        gc.collect()
        # Ask the file: a weak reference also ends if the connection is not freed.
        with closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as other:
            other.execute("BEGIN IMMEDIATE")
            self.assertTrue(other.in_transaction)

    def test_values_that_expire_together(self) -> None:
        """
        The search for expired values resumes behind those that it has already read.
        """
        connection = connect(self.path / "kvs.sqlite")
        plan = connection.execute(f"EXPLAIN QUERY PLAN {EXPIRING}", (1, 1, 1))
        steps = [detail for *_, detail in plan]
        connection.close()
        place = "USING INDEX version_expires (expires=? AND rowid<?)"
        self.assertTrue(any(place in step for step in steps), steps)

    def test_removed_values_are_erased(self) -> None:
        """The file no longer has their bytes."""
        values = [
            Version(A, n, f"k{n}", b'"secret%d"' % n, n, {}) for n in range(1, 99)
        ]
        self.put(*values)
        self.storage.clean_up_idle()
        self.put(remove=[(A, 50)])
        self.storage.clean_up_idle()
        self.close()
        stored = (self.path / "kvs.sqlite").read_bytes()
        self.assertEqual((b"secret49" in stored, b"secret50" in stored), (True, False))

    def test_lists_of_full_joins_are_dropped(self) -> None:
        """A list takes no room when nothing is left that it dooms, or after a crash."""

        def parts() -> int:
            connection = apsw.Connection(str(self.path / "kvs.sqlite"))
            [(count,)] = connection.execute("SELECT count(*) FROM listed")
            connection.close()
            return int(count)

        self.put(*run_of(A, range(1, 100)))
        live = [(A, n) for n in range(1, 100, 2)]
        for start in range(0, 50, 2):
            self.finish(self.commits.part(1, (), live[start : start + 2]))
        self.finish(self.commits.part(2, (), [(B, 1)]))
        self.finish(self.commits.validate(1, {A: 99}, fence_of({A: 99}, live)))
        self.assertEqual(parts(), 26)
        self.restart()
        self.assertEqual(parts(), 25, "of the stage that was never valid")
        self.finish(self.commits.of(fold=1000))
        self.assertEqual(parts(), 0)
        self.assertEqual(as_live(dots(self.visible())), as_live(live))


class RestTests(_Room):
    """Free space is returned to the disk while there are no writes."""

    def make(self) -> SqliteStorage:
        self.clock = Clock()
        return SqliteStorage(
            self.path,
            name=NAME,
            fingerprints=("f1",),
            thread=CallersThread(),
            clock=self.clock,
        )

    def test_room_is_given_back_at_rest(self) -> None:
        """Writes put it off, an open snapshot does, and closing ends it."""
        self.fill(range(1, 3001))
        self.take_away(range(1, 3001))
        full = self.storage.size_bytes
        self.clock.advance(IDLE_AFTER_S)
        self.assertEqual(self.storage.size_bytes, full, "just written")
        self.put(version(B, 1))
        self.clock.advance(IDLE_AFTER_S)
        self.assertGreaterEqual(self.storage.size_bytes, full, "written meanwhile")
        snapshot = self.storage.snapshot()
        self.clock.advance(IDLE_AFTER_S)
        self.assertGreaterEqual(self.storage.size_bytes, full, "a snapshot is open")
        snapshot.close()
        self.clock.advance(IDLE_AFTER_S)
        self.assertLess(self.storage.size_bytes, full / 10)
        self.assertEqual(self.clock.getDelayedCalls(), [], "until it is written again")
        self.put(version(B, 2, "other"))
        self.assertEqual(len(self.clock.getDelayedCalls()), 1)
        self.close()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_rest_follows_hiding(self) -> None:
        """The log of those transactions shrinks, too, without a further commit."""
        self.put(structs.replace(version(A, 1), expires=20))
        self.clock.pump([IDLE_AFTER_S] * 2)
        self.storage.hide_expired(20, age_us=0)
        self.assertGreater(self.storage.wal_bytes, 0)
        self.clock.advance(IDLE_AFTER_S)
        self.assertEqual(self.storage.wal_bytes, 0)


class FullDiskAtRestTests(_Room):
    """Without room to give room back."""

    def test_full_disk_stops_nothing_but_giving_back(self) -> None:
        """The file stays as it is; when there is room again it shrinks."""
        self.put(*run_of(A, range(1, 3001)))
        self.put(version(B, 1, "big", value=b"1" * 2**22), remove=[(B, 1)])
        self.put(remove=[(A, n) for n in range(1, 3000)])
        # It keeps the log from being started anew, where there would be room.
        snapshot = self.storage.snapshot()
        full = self.storage.size_bytes
        with self.file_size_limit(self.storage.wal_bytes):
            self.storage.clean_up_idle()
            self.assertEqual(self.storage.size_bytes, full)
        self.assertEqual(dots(self.visible()), [(A, 3000), (B, 1)])
        snapshot.close()
        self.put(remove=[(B, 1)])
        self.storage.clean_up_idle()
        self.assertLess(self.storage.size_bytes, full / 20)
        self.assertEqual(dots(self.visible()), [(A, 3000)])


class UpgradeTests(_Room):
    """A store that a release with format 2 has made."""

    name = Name("127.0.0.1:21001")
    fingerprints = Secrets((DEFAULT_SECRET,)).fingerprints

    def setUp(self) -> None:
        super().setUp()
        self.close()
        stores = Path(self.mktemp())
        shutil.unpack_archive(FORMAT_2, stores)
        self.path = stores / "127.0.0.1_21001"
        self.storage = self.in_directory(CallersThread())

    def query(self, query: str) -> list[tuple[Any, ...]]:
        """Look into the database."""
        with closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as connection:
            return connection.execute(query).fetchall()

    def test_upgrade_completes_the_versions(self) -> None:
        """Each version has the hash of its key, as in a new store."""
        self.storage.open()
        self.assertEqual(self.query("PRAGMA user_version"), [(FORMAT_RELEASED,)])
        hashes = self.query("SELECT key, key_hash FROM version")
        self.assertEqual(hashes, [(key, key_hash(key)) for key, _ in hashes])

    def test_the_log_is_measured_in_the_pages_of_its_store(self) -> None:
        """
        The size of the WAL is also right for an old store, whose pages are larger.
        """
        self.storage.open()
        self.assertEqual(self.query("PRAGMA page_size"), [(8192,)])
        size = self.storage.wal_bytes
        with closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as connection:
            measured = file_space.FileSpace(connection, removed=0).checkpoint()
        self.assertApproximates(measured / size, 1, 0.01)

    def test_format_follows_the_protocol(self) -> None:
        """The last release can open a store until its cluster uses a newer format."""
        self.storage.open()
        for protocol, raised in (4, 0), (PROTOCOL_MIN, 0), (PROTOCOL_VERSION, 1):
            self.agree_on(protocol)
            found = self.query("PRAGMA user_version")
            self.assertEqual(found, [(FORMAT_RELEASED + raised,)])

    def test_the_feed_knows_deletes_from_the_floor_on(self) -> None:
        """The format has no graves, so a reader from before must start again."""
        state = self.storage.open()
        assert state is not None
        self.assertNotEqual(state.floor, {})
        self.assertEqual(state.horizon, state.floor)

    def test_upgrade_replaces_the_index(self) -> None:
        """The index of keys has the tombstones apart, as in a new store."""
        query = "SELECT count(*) FROM pragma_index_info('version_key')"
        self.assertEqual(self.query(query), [(1,)])
        self.storage.open()
        self.assertEqual(self.query(query), [(2,)])

    def test_protocol_is_stored(self) -> None:
        """A restart finds the version that the cluster has agreed on."""
        self.storage.open()
        for protocol in 4, PROTOCOL_MIN, PROTOCOL_VERSION:
            changed = self.agree_on(protocol)
            self.restart()
            self.assertEqual(self.stored, changed)

    def agree_on(self, protocol: int) -> ReplicaState:
        """Commit a state with this protocol version, and return it."""
        self.restart()
        assert self.stored is not None
        membership = structs.replace(self.stored.membership, protocol=protocol)
        changed = structs.replace(self.stored, membership=membership)
        self.finish(Commit(number=protocol, state=changed))
        return changed

    def test_an_upgrade_that_fails_changes_nothing(self) -> None:
        """With a full disk the start is refused; with room again it succeeds."""
        stored = self.query("SELECT * FROM version")
        with self.file_size_limit(64 * 1024):
            self.assertRaises(DiskFull, self.storage.open)
        self.assertEqual(self.query("PRAGMA user_version"), [(2,)])
        self.assertEqual(self.query("SELECT * FROM version"), stored)
        self.storage.open()
        self.assertEqual(len(self.visible()), len(stored))
