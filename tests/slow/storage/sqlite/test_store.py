"""The store in a directory: the contract, and what only a disk can do to it."""

from __future__ import annotations

import os
import queue
import threading
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

import apsw
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IReactorFromThreads
from twisted.python.failure import Failure
from zope.interface import implementer

from tests.support.storage import changes, contract, deletes, listings
from tests.support.storage.commits import (
    A,
    B,
    C,
    dots,
    fence_of,
    hash_of,
    listed,
    run_of,
    tombstone,
    version,
    without_membership,
)
from tests.support.storage.modelled_store import keep_old_index
from tests.support.storage.sqlite.store_case import SqliteCase
from twisted_kvs.core.causality import Name, make_actor
from twisted_kvs.core.errors import DiskFull
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.core.replica.state import Commit, CommitResult
from twisted_kvs.core.unread import LONG_BYTES
from twisted_kvs.core.versions import unread_bytes
from twisted_kvs.storage.api import START, SnapshotLost
from twisted_kvs.storage.sqlite import writing
from twisted_kvs.storage.sqlite.queries import outlines
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.thread import CallersThread, StoreThread

T = TypeVar("T")
WAIT_S = 30


class DaemonTests(SqliteCase):
    """What a daemon does between the check and the opening."""

    def test_directory_is_that_of_the_start(self) -> None:
        """A relative directory stays where it was when the process was configured."""
        self.path = Path(self.mktemp())
        store = self.in_directory(CallersThread())
        here = Path.cwd()
        self.addCleanup(os.chdir, here)
        os.chdir("/")
        store.open()
        self.successResultOf(store.close())
        self.assertTrue((here / self.path / "kvs.sqlite").exists())


class SqliteTests(
    SqliteCase,
    contract.StorageContract,
    deletes.DeletesContract,
    listings.ListingsContract,
    changes.ChangesContract,
):
    """Commits written where they are made, without a thread."""


class DiskTests(SqliteCase):
    """What is on the disk beside what can be seen."""

    def rows(self) -> int:
        """Count the rows of versions, by another connection."""
        connection = apsw.Connection(str(self.path / "kvs.sqlite"))
        try:
            [(count,)] = connection.execute("SELECT count(*) FROM version")
        finally:
            connection.close()
        return int(count)

    def test_long_values_are_read_one_by_one(self) -> None:
        """A query for many keys leaves their long values unread."""
        large = version(A, 1, "large", value=b"1" * (LONG_BYTES + 1))
        self.put(large, version(B, 1, "large"), version(A, 2, "small"))
        found = self.storage.versions_of(["large", "none", "small"])
        self.assertEqual(
            {key: (len(one), unread_bytes(one)) for key, one in found.items()},
            {"large": (2, large.length), "none": (0, 0), "small": (1, 0)},
        )
        self.assertIn(large.value, [self.storage.load(v).value for v in found["large"]])

    def test_key_that_is_asked_for_twice(self) -> None:
        """A long value is not read ahead, even if two queries would name its key."""
        self.patch(outlines, "KEYS_AT_ONCE", 1)
        self.put(version(A, 1, value=b"1" * (LONG_BYTES + 1)))
        siblings = PendingSiblings(self.storage)
        siblings.prepare(["k", "k"])
        self.assertEqual(unread_bytes(siblings.durable("k")), LONG_BYTES + 1)

    def test_dropped_stage_takes_no_room(self) -> None:
        """A delta that broke off leaves no rows, be it by a crash."""
        self.put(version(A, 1))
        self.stage(1, *run_of(B, range(1, 2501)))
        self.finish(self.commits.drop(1))
        self.assertEqual(self.rows(), 1)
        self.stage(2, *run_of(B, range(1, 2501)))
        self.stage(3, *run_of(C, range(1, 2501)))
        self.finish(self.commits.validate(3, {C: 2500}))
        self.assertEqual(self.rows(), 5001)
        self.restart()
        self.assertEqual(self.rows(), 2501)
        self.assertEqual(len(self.visible()), 2501)


class OldIndexTests(SqliteCase):
    """A store that still has the index of format 6: the disk had no room."""

    def setUp(self) -> None:
        keep_old_index(self)
        super().setUp()

    def test_a_listing_reads_no_further_than_asked(self) -> None:
        """A listing does not search all keys for the next tombstone."""
        self.put(*run_of(A, range(1, 2000), keys=2000))
        steps = count()
        self.storage._reader.set_progress_handler(lambda: next(steps) < 0, 1)
        self.assertEqual(len(next(self.storage.listed(""))[1]), 1)
        self.assertLess(next(steps), 1000)


class JumpTests(SqliteCase):
    """A listing that leaves out the deleted keys."""

    def searched(self) -> int:
        """List the live keys; return how many steps SQLite takes for it."""
        steps = count()
        self.storage._reader.set_progress_handler(lambda: next(steps) < 0, 1)
        list(self.storage.listed("", deleted=False))
        return next(steps)

    def test_no_search_for_the_siblings_of_each_key(self) -> None:
        """
        A listing does not search for each key's siblings: among many tombstones, each
        search would read another page of the index.
        """
        self.put(*run_of(A, range(1, 200)))
        self.restart()
        marked = self.searched()
        self.storage.clean_up_idle()
        self.assertLess(self.searched(), 0.8 * marked)

    def test_tombstone_beside_a_value(self) -> None:
        """
        A listing finds a value's concurrent tombstone after a commit, after a stage,
        and after a restart.
        """
        self.put(version(A, 1, "a"), version(A, 2, "b"))
        self.storage.clean_up_idle()
        self.put(tombstone(B, 1, "a"))
        self.stage(1, tombstone(B, 2, "b"))
        self.finish(self.commits.validate(1, {B: 2}))
        for _ in range(2):
            found = self.storage.listed("", deleted=False)
            self.assertEqual([len(siblings) for _, siblings in found], [2, 2])
            self.restart()
            self.storage.clean_up_idle()


class ActorTests(SqliteCase):
    """The table of actors, without which no row can be read."""

    def test_new_actor_in_a_small_commit(self) -> None:
        """The name of a new actor is stored with its first version."""
        self.finish(first := self.commits.of(insert=[version(A, 1)]))
        commit = self.commits.of(insert=[version(B, 1, "other")])
        # A commit with another record of the members would store names anyway.
        state = replace(commit.state, membership=first.state.membership)
        self.finish(replace(commit, state=state))
        self.restart()
        self.assertEqual(self.held("other"), [(B, 1)])

    def test_a_name_that_is_looked_for_in_vain_hides_no_new_one(self) -> None:
        """A fold looks for an actor of a claim, beside a part with another new one."""
        gone = make_actor(Name("10.0.0.9:8080"), 9)
        self.put(*run_of(A, range(1, 200)))
        live = [(A, n) for n in range(1, 200, 2)]
        self.finish(self.commits.part(1, (), live))
        claim = {A: 199, gone: 3}
        self.finish(self.commits.validate(1, claim, fence_of(claim, live)))
        part = self.commits.part(2, [version(C, n, f"c{n}") for n in (1, 2)])
        self.finish(replace(part, fold_versions=500))
        self.finish(self.commits.validate(2, {C: 2}))
        self.assertEqual(self.held("c1"), [(C, 1)])
        self.restart()
        self.assertEqual(self.held("c1"), [(C, 1)])


class _SlowThread:
    """Runs calls when told, and answers when told."""

    def __init__(self) -> None:
        self._calls: list[Callable[[], None]] = []
        self._answers: list[Callable[[], None]] = []

    def run(self, call: Callable[[], T]) -> Deferred[T]:
        done: Deferred[T] = Deferred()

        def work() -> None:
            try:
                result = call()
            except Exception:
                failure = Failure()
                self._answers.append(lambda: done.errback(failure))
            else:
                self._answers.append(lambda: done.callback(result))

        self._calls.append(work)
        return done

    run_beside = run

    def stop(self) -> Deferred[None]:
        return succeed(None)

    def work(self) -> None:
        """Run all calls, answer none."""
        while self._calls:
            self._calls.pop(0)()

    def step(self) -> None:
        """Run all calls, and answer the first."""
        self.work()
        self._answers.pop(0)()

    def answer(self) -> None:
        """Run all calls and answer them."""
        while self._calls or self._answers:
            self.work()
            self._answers.pop(0)()


class PublicationTests(SqliteCase):
    """Between the writer's commit and its publication on the reactor's thread."""

    def make(self) -> SqliteStorage:
        self.thread = _SlowThread()
        return self.in_directory(self.thread)

    def close(self) -> None:
        closed = self.storage.close()
        self.thread.answer()
        self.successResultOf(closed)

    def give(self, commit: Commit) -> Deferred[CommitResult]:
        done = self.storage.commit(commit)
        self.thread.answer()
        return done

    def test_valid_stage_is_seen_when_it_is_published(self) -> None:
        """A delta becomes visible in one turn of the reactor, not before."""
        self.put(version(A, 1))
        self.stage(1, version(B, 1, past={A: 1}), version(B, 2, "other"))
        done = self.storage.commit(self.commits.validate(1, {B: 2}))
        self.thread.work()
        self.assertNoResult(done)
        self.assertEqual((self.held(), self.held("other")), ([(A, 1)], []))
        self.assertEqual(dots(self.storage.staged(1, "k")), [(B, 1)])
        self.assertEqual(self.storage.result.unfolded, 0)
        changes, _ = self.storage.changed({}, {A: 1, B: 2}, examined_max=9)
        self.assertEqual(changes, [((A, 1), "k")])
        self.thread.answer()
        self.assertEqual(self.successResultOf(done).unfolded, 2)
        self.assertEqual((self.held(), self.held("other")), ([(B, 1)], [(B, 2)]))

    def test_data_is_dropped_when_that_is_published(self) -> None:
        """Until then the replica's version vector still covers it."""
        self.put(version(A, 1))
        done = self.storage.commit(self.commits.of(forget_all=True))
        self.thread.work()
        self.assertEqual(self.held(), [(A, 1)])
        self.thread.answer()
        self.successResultOf(done)
        self.assertEqual(self.held(), [])

    def test_changes_are_complete_while_a_commit_is_under_way(self) -> None:
        """The database already lacks what the commit replaces; the replica knows it."""
        self.patch(writing, "SMALL_ROWS", 0)  # The log shows only published commits.
        old, new = version(A, 1), version(A, 2, past={A: 1})
        self.put(old, version(A, 3, "other"))
        antichains = PendingSiblings(self.storage)
        antichains.change("k", (new,), 1, before=(old,))
        done = self.storage.commit(self.commits.of(insert=[new], remove=[old.dot]))
        self.thread.work()
        self.assertNoResult(done)
        upto = {A: 1}
        self.assertEqual(self.storage.changed({}, upto, examined_max=9), ([], None))
        found, _ = antichains.changed({}, upto, examined_max=9)
        self.assertEqual(found, [((A, 1), "k")])
        self.thread.answer()
        antichains.published(1)
        self.assertEqual(antichains.changed({}, upto, examined_max=9), ([], None))

    def test_who_was_in_a_commit_that_found_no_room_is_known_later(self) -> None:
        """
        An actor that was new in a failed commit is stored with the next one, although a
        dropped stage was swept in between.
        """
        self.successResultOf(self.give(self.commits.of(insert=[version(A, 1)])))
        self.successResultOf(self.give(self.commits.part(1, run_of(B, range(1, 5001)))))
        dropped = self.storage.commit(self.commits.drop(1))
        self.thread.step()
        self.successResultOf(dropped)
        big = self.commits.of(insert=[version(C, 1, "big", value=b"1" * 2**22)])
        with self.file_size_limit(self.storage.wal_bytes + 2**21):
            failed = self.storage.commit(big)
            self.thread.answer()
            self.failureResultOf(failed, DiskFull)
        again = self.commits.of(insert=[version(C, 1, "small")])
        self.successResultOf(self.give(again))
        self.assertEqual(self.held("small"), [(C, 1)])
        self.restart()
        self.assertEqual(self.held("small"), [(C, 1)])

    def test_commit_leaves_other_keys_as_they_are(self) -> None:
        """Folding and writing under way change nothing at keys they do not touch."""
        self.put(version(A, 1), version(A, 2, "other"))
        self.stage(1, version(B, 1, past={A: 1}), version(B, 2, "other"))
        self.finish(self.commits.validate(1, {B: 2}))
        seen = [self.held(key) for key in ("k", "other")]
        done = self.storage.commit(self.commits.of(insert=[version(C, 1, "z")], fold=9))
        self.thread.work()
        self.assertNoResult(done)
        self.assertEqual([self.held(key) for key in ("k", "other")], seen)
        self.thread.answer()
        self.assertEqual([self.held(key) for key in ("k", "other")], seen)

    def test_snapshot_of_an_unpublished_commit_is_whole(self) -> None:
        """A snapshot shows one commit, be it durable and not yet published."""
        self.patch(writing, "SMALL_ROWS", 0)  # The log shows only published commits.
        self.put(version(A, 1))
        commit = self.commits.of(insert=[version(A, 2, past={A: 1})], remove=[(A, 1)])
        done = self.storage.commit(commit)
        before = self.storage.snapshot()
        self.thread.work()
        after = self.storage.snapshot()
        self.assertEqual(dots(listed(before)), [(A, 1)])
        self.assertEqual(dots(listed(after)), [(A, 2)])
        self.assertEqual(after.state, without_membership(commit.state))
        self.assertEqual(after.result.live_hash, hash_of(listed(after)))
        self.thread.answer()
        self.successResultOf(done)

    def test_cancelled_commit_is_published(self) -> None:
        """Whoever stops waiting for a commit does not undo it."""
        self.put(version(A, 1))
        done = self.storage.commit(self.commits.of(insert=[version(B, 1, "other")]))
        done.cancel()
        self.failureResultOf(done, CancelledError)
        self.thread.answer()
        self.assertEqual(self.storage.count(), 2)
        self.assertEqual(self.storage.result.live_hash, hash_of(self.visible()))

    def test_closing_finishes_the_commit_under_way(self) -> None:
        """A store that is closed has stored what it was given."""
        done = self.storage.commit(self.commits.of(insert=[version(A, 1)]))
        closed = self.storage.close()
        self.assertNoResult(closed)
        self.thread.answer()
        self.successResultOf(done)
        self.successResultOf(closed)
        self.storage = self.in_directory(self.thread)
        self.storage.open()
        self.assertEqual(self.held(), [(A, 1)])

    def test_dropped_stage_goes_between_commits(self) -> None:
        """A client's write does not wait until a big dropped stage is gone."""
        self.stage(1, *run_of(B, range(1, 5001)))
        dropped = self.storage.commit(self.commits.drop(1))
        written = self.storage.commit(self.commits.of(insert=[version(A, 1)]))
        turns = 0
        while not written.called:
            self.thread.work()
            self.thread._answers.pop(0)()
            turns += 1
        self.successResultOf(dropped)
        self.assertLess(turns, 4)


class FullDiskTests(SqliteCase):
    """A disk that takes no more."""

    def test_commit_that_does_not_fit_fails_and_nothing_else_does(self) -> None:
        """A full disk fails the write with a reason; reads and later writes go on."""
        self.put(version(A, 1))
        before = self.storage.result
        big = self.commits.of(
            insert=[version(B, 1, "big", value=b"1" * 2**20), version(C, 1)]
        )
        with self.file_size_limit(self.storage.wal_bytes + 2**19):
            self.failureResultOf(self.storage.commit(big), DiskFull)
            self.assertEqual(self.storage.result, before)
            self.assertEqual((self.held(), self.held("big")), ([(A, 1)], []))
            self.assertEqual(dots(self.visible()), [(A, 1)])
        # The same again, actors that were new in what failed included.
        self.finish(big)
        self.assertEqual(self.held("big"), [(B, 1)])
        self.restart()
        self.assertEqual(dots(self.visible()), [(A, 1), (B, 1), (C, 1)])
        self.assertEqual(self.storage.result.live_hash, hash_of(self.visible()))

    def test_stage_that_does_not_fit_can_be_dropped(self) -> None:
        """A delta that found no room leaves a store that can go on with another."""
        self.put(version(A, 1))
        self.stage(1, version(B, 1))
        part = self.commits.part(1, [version(B, 2, "big", value=b"1" * 2**20)])
        with self.file_size_limit(self.storage.wal_bytes + 2**19):
            self.failureResultOf(self.storage.commit(part), DiskFull)
            self.finish(self.commits.drop(1))
        self.stage(2, version(B, 1), version(B, 2, "other"))
        self.assertEqual(self.finish(self.commits.validate(2, {B: 2})).unfolded, 2)
        self.assertEqual(self.storage.result.live_hash, hash_of(self.visible()))

    def test_log_that_cannot_be_worked_off_waits(self) -> None:
        """A full disk stops the log from being worked off, and commits go on in it."""
        self.put(version(A, 1))
        size = (self.path / "kvs.sqlite").stat().st_size
        value = b"1" * 2**20
        for n in range(2, 12):
            self.put(version(A, n, "big", past={A: n - 1}, value=value))
        with self.file_size_limit(size):
            # Nothing can be written, so nothing is lost and nothing else breaks.
            self.failureResultOf(
                self.storage.commit(self.commits.of(insert=[version(B, 1)])), DiskFull
            )
        self.put(version(B, 1))
        self.restart()
        self.assertEqual(len(self.visible()), 12)


class LogTests(SqliteCase):
    """The log that snapshots keep from being cut."""

    def grow(self, mebibytes: int) -> None:
        """Overwrite one big value so often that the log grows by so much."""
        for _ in range(mebibytes):
            last = self.held("big")
            n = last[0][1] + 1 if last else 1
            self.put(
                version(
                    A, n, "big", past={A: n - 1} if n > 1 else {}, value=b"1" * 2**20
                ),
                remove=last,
            )

    def test_log_does_not_grow_without_snapshots(self) -> None:
        """Any number of commits leaves a log of a few dozen megabytes."""
        self.grow(80)
        self.assertLess(self.storage.wal_bytes, 40 * 2**20)

    def test_snapshots_are_lost_when_the_log_grows_too_long(self) -> None:
        """A delta that is fetched too slowly breaks off before the disk is full."""
        self.close()
        self.storage = self.in_directory(CallersThread(), wal_bytes_max=20 * 2**20)
        self.storage.open()
        self.put(*run_of(B, range(1, 100)))
        snapshots = [self.storage.snapshot() for _ in range(6)]
        self.grow(10)
        self.assertEqual(len(listed(snapshots[0])), 99)
        self.grow(30)
        for snapshot in snapshots:
            with self.assertRaises(SnapshotLost):
                snapshot.missing({}, START, versions_max=1, bytes_max=1)
            snapshot.close()
        held = self.storage.wal_bytes
        self.grow(60)
        self.assertLess(self.storage.wal_bytes, held + 20 * 2**20)
        self.assertEqual(len(self.visible()), 100)

    def test_log_stays_short_while_folding(self) -> None:
        """To fold a delta of large values takes no room for a second copy of it."""
        for n in range(1, 51):
            self.stage(1, version(B, n, f"k{n}", value=bytes(2**20)))
        self.finish(self.commits.validate(1, {B: 50}))
        while self.storage.result.unfolded:
            self.finish(self.commits.of(fold=500))
            self.assertLess(self.storage.wal_bytes, 24 * 2**20)

    def test_commits_do_not_outrun_a_checkpoint(self) -> None:
        """With a cap they wait for a slow one, so that the log stays short."""
        self.close()
        thread, slow = CallersThread(), Deferred[None]()
        self.patch(thread, "run_beside", lambda _: slow)
        self.storage = self.in_directory(thread, wal_bytes_max=20 * 2**20)
        self.storage.open()
        while self.storage.wal_bytes <= 30 * 2**20:
            self.grow(1)
        waiting = self.give(self.commits.of(insert=[version(B, 1, "late")]))
        self.assertNoResult(waiting)
        slow.callback(None)
        self.successResultOf(waiting)
        self.assertLess(self.storage.wal_bytes, 20 * 2**20)

    def test_log_shrinks_although_transfers_resume(self) -> None:
        """A peer that asks for a new snapshot at once does not keep the old log."""
        self.close()
        self.storage = self.in_directory(CallersThread(), wal_bytes_max=20 * 2**20)
        self.storage.open()
        for _ in range(80):
            self.grow(1)
            self.storage.snapshot()
        self.assertLess(self.storage.wal_bytes, 40 * 2**20)


@implementer(IReactorFromThreads)
class _CalledReactor:
    """Takes calls from a thread, and runs them when the test waits for them."""

    def __init__(self) -> None:
        self._calls: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()

    def callFromThread(self, callable: Any, *args: object, **kwargs: object) -> None:  # noqa: A002  # the interface's name
        self._calls.put(lambda: callable(*args, **kwargs))

    def wait_for(self, done: Deferred[T]) -> Deferred[T]:
        """Run calls until ``done`` has fired."""
        fired: list[None] = []

        def fire(result: T) -> T:
            fired.append(None)
            return result

        done.addBoth(fire)
        while not fired:
            self._calls.get(timeout=WAIT_S)()
        return done


class ThreadTests(SqliteCase):
    """The store with a thread of its own."""

    def setUp(self) -> None:
        self.threads = threading.active_count()
        super().setUp()

    def make(self) -> SqliteStorage:
        self.reactor = _CalledReactor()
        return self.in_directory(StoreThread(self.reactor))

    def close(self) -> None:
        self.successResultOf(self.reactor.wait_for(self.storage.close()))

    def give(self, commit: Commit) -> Deferred[CommitResult]:
        return self.reactor.wait_for(self.storage.commit(commit))

    def test_thread_lives_as_long_as_the_store_is_open(self) -> None:
        """A thread is started by the first commit, and ended by closing."""
        self.assertEqual(threading.active_count(), self.threads)
        self.put(version(A, 1))
        self.assertEqual(threading.active_count(), self.threads + 1)
        self.close()
        self.assertEqual(threading.active_count(), self.threads)
        self.successResultOf(self.storage.close())
        self.storage.open()
        self.assertEqual(self.held(), [(A, 1)])
        self.put(version(A, 2, "other"))
        self.assertEqual(self.held("other"), [(A, 2)])

    def test_reads_go_on_while_a_commit_is_written(self) -> None:
        """Reads and snapshots see whole commits while others are being written."""
        self.put(version(A, 1))
        for n in range(2, 50):
            done = self.storage.commit(
                self.commits.of(
                    insert=[version(A, n, past={A: n - 1})], remove=[(A, n - 1)]
                )
            )
            self.assertIn(self.held(), [[(A, n - 1)], [(A, n)]])
            snapshot = self.storage.snapshot()
            (found,) = listed(snapshot)
            self.assertEqual(snapshot.state.vv, {A: found.counter})
            snapshot.close()
            self.successResultOf(self.reactor.wait_for(done))
            self.assertEqual(self.held(), [(A, n)])

    def test_long_work_is_done_beside_commits(self) -> None:
        """Work given to ``run_beside`` does not hold up the thread that commits."""
        thread = StoreThread(self.reactor)
        go_on = threading.Event()
        beside = thread.run_beside(lambda: go_on.wait(WAIT_S))
        self.assertEqual(self.successResultOf(self.turn(thread, lambda: 1)), 1)
        self.assertNoResult(beside)
        go_on.set()
        self.assertTrue(self.successResultOf(self.reactor.wait_for(beside)))
        self.successResultOf(self.reactor.wait_for(thread.stop()))

    def turn(self, thread: StoreThread, call: Callable[[], T]) -> Deferred[T]:
        """Let a thread run a call."""
        return self.reactor.wait_for(thread.run(call))

    def test_errors_come_back_to_the_caller(self) -> None:
        """An error on the store's thread fails the commit, and the thread goes on."""
        above = version(C, 2**50)
        self.failureResultOf(self.give(self.commits.of(insert=[above])), ValueError)
        self.put(version(A, 1))
        self.assertEqual(self.held(), [(A, 1)])
