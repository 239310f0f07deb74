"""Group commit, and what becomes of waiting requests (R6)."""

from __future__ import annotations

import random

from twisted.internet.defer import Deferred
from twisted.internet.error import AlreadyCancelled
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.manual import ManualStorage
from twisted_kvs.core.cluster.view import ReplicaCount, View
from twisted_kvs.core.errors import DiskFull
from twisted_kvs.core.names import parse_name
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.records.membership import fresh_state
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.settings import Settings
from twisted_kvs.storage.committer import (
    CONCURRENT_WRITES_MIN,
    GATHER_S,
    LINGER_S,
    Committer,
)

SETTINGS = Settings(value_bytes_max=100)


class Broken(Exception):
    """A disk that does what it should not."""


class CommitterTests(SynchronousTestCase):
    """``Committer``, over a store whose commits are durable on demand."""

    def setUp(self) -> None:
        """Start a replica on an empty disk."""
        self.clock = Clock()
        self.storage = ManualStorage()
        self.published: list[Commit] = []
        self.rollbacks: list[int] = []
        self.deaths: list[Failure] = []
        stored = fresh_state(View(), ReplicaCount(0, 3))
        self.replica = Replica(
            name=parse_name("10.0.0.1:80"),
            reader=self.storage,
            stored=stored,
            rng=random.Random(1),
            graves_min=SETTINGS.graves_min,
        )
        self.committer = Committer(
            self.replica,
            self.storage,
            stored=stored,
            settings=SETTINGS,
            clock=self.clock,
            rng=random.Random(2),
            on_commit=self.publish,
            on_rollback=self.rollbacks.append,
            fatal=self.deaths.append,
        )

    def publish(self, commit: Commit) -> None:
        """Note a commit that is durable."""
        self.assertEqual(commit.number, self.replica.durable_commit)
        self.published.append(commit)

    def put(self, key: str, *, ended: list[str]) -> Deferred[None]:
        """Write, and note the key when it is durable, with a ``!`` when it failed."""
        self.committer.reserve(1)
        written = self.replica.put(key, b"1", EMPTY_PAYLOAD, wall_us=1)
        waiting = self.committer.durable(written.commit, with_others=True)
        waiting.addCallbacks(
            lambda _: ended.append(key), lambda failure: self.full(failure, key, ended)
        )
        return waiting

    def full(self, failure: Failure, key: str, ended: list[str]) -> None:
        """Note that a write found no room."""
        failure.trap(DiskFull)
        ended.append(f"{key}!")

    def refuse(self, error: BaseException | None = None) -> None:
        """Let the commit under way fail."""
        self.storage.fail_next(error or DiskFull("no room"))
        self.flush()

    def flush(self) -> bool:
        """End the reactor's turn, and let the commit that has begun become durable."""
        self.clock.advance(0)
        return self.storage.flush()

    def test_what_comes_while_a_commit_is_under_way_goes_into_the_next(self) -> None:
        """Many writes share one commit, and so the cost of the disk."""
        ended: list[str] = []
        for key in ("a", "b", "c", "d"):
            self.put(key, ended=ended)
            self.clock.advance(0)
        self.assertEqual(ended, [])
        self.flush()
        self.assertEqual(ended, ["a"])
        self.flush()
        self.assertEqual(ended, ["a", "b", "c", "d"])
        self.assertFalse(self.flush())
        sizes = [len(commit.minted) for commit in self.published]
        self.assertEqual((sizes, self.committer.commits), ([1, 3], 2))

    def gather(self, commit_s: float = 0.004) -> None:
        """Let as many write at once as make a crowd."""
        for _ in range(CONCURRENT_WRITES_MIN + 1):
            self.put("a", ended=[])
        self.assertIsNotNone(self.storage.waiting, "the first writer does not wait")
        self.storage.flush()
        self.clock.advance(commit_s)
        self.storage.flush()
        self.assertEqual(
            [len(commit.minted) for commit in self.published],
            [1, CONCURRENT_WRITES_MIN],
        )

    def test_a_commit_waits_for_a_crowd(self) -> None:
        """When all that were just answered have written again, it begins."""
        self.gather()
        for _ in range(CONCURRENT_WRITES_MIN):
            self.assertIsNone(self.storage.waiting)
            self.put("b", ended=[])
        self.flush()
        self.assertEqual(len(self.published[-1].minted), CONCURRENT_WRITES_MIN)

    def test_a_crowd_that_has_gone_is_not_waited_for(self) -> None:
        """
        At least not for long, and only once.

        That is half a commit, and as long as the last answers waited for a replica.
        """
        cases = (0.004, 0.0, 0.002), (0.004, 0.003, 0.005), (60.0, 0.0, LINGER_S)
        for commit_s, answered_s, wait_s in cases:
            with self.subTest(commit_s=commit_s, answered_s=answered_s):
                self.published.clear()
                self.committer.answered(after_s=answered_s)
                self.gather(commit_s)
                self.put("b", ended=[])
                self.clock.advance(wait_s * 0.9)
                self.assertIsNone(self.storage.waiting)
                self.clock.advance(wait_s * 0.2)
                self.storage.flush()
                self.put("c", ended=[])
                self.assertIsNotNone(self.storage.waiting)
                self.storage.flush()

    def turn_with_write(self, took_s: float) -> None:
        """Take a write, then run the timers that are due, but not new ones."""
        self.put("b", ended=[])
        self.clock.rightNow += took_s
        for call in list(self.clock.calls):
            if call.getTime() <= self.clock.seconds():
                self.clock.calls.remove(call)
                call.func(*call.args)

    def test_a_commit_waits_while_the_crowd_arrives(self) -> None:
        """A commit begins after the first turn of the reactor that brings no write."""
        self.gather()
        self.turn_with_write(0.003)
        self.turn_with_write(0.003)
        self.assertIsNone(self.storage.waiting)
        self.flush()
        self.assertEqual(len(self.published[-1].minted), 2)

    def test_a_crowd_that_arrives_slowly(self) -> None:
        """Writes that keep coming do not delay the first one for long."""
        self.gather()
        self.turn_with_write(0.003)
        self.turn_with_write(GATHER_S)
        self.assertIsNotNone(self.storage.waiting)
        self.storage.flush()

    def test_others_do_not_wait_for_a_crowd(self) -> None:
        """A commit that a peer waits for begins at once, with all waiting writes."""
        self.gather()
        self.put("b", ended=[])
        self.committer.durable(self.replica.last_commit)
        self.assertIsNotNone(self.storage.waiting)
        self.storage.flush()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_what_comes_during_a_commit_and_is_urgent_does_not_wait(self) -> None:
        """A peer waits for the commit in progress, and for no client."""
        for _ in range(CONCURRENT_WRITES_MIN + 1):
            self.put("a", ended=[])
        self.storage.flush()
        self.replica.put("b", b"1", EMPTY_PAYLOAD, wall_us=1)
        self.committer.durable(self.replica.last_commit)
        self.clock.advance(0.004)
        self.storage.flush()
        self.assertIsNotNone(self.storage.waiting)
        self.storage.flush()

    def test_what_is_durable_is_not_waited_for(self) -> None:
        """A later request gets the result at once."""
        ended: list[str] = []
        self.put("a", ended=ended)
        self.flush()
        number = self.replica.durable_commit
        self.assertIsNone(self.successResultOf(self.committer.durable(number)))

    def test_everything_is_published_before_any_answer(self) -> None:
        """When a client hears of its write, the push of it is on its way."""
        seen: list[int] = []
        written = self.replica.put("a", b"1", EMPTY_PAYLOAD, wall_us=1)
        waiting = self.committer.durable(written.commit)
        waiting.addCallback(lambda _: seen.append(len(self.published)))
        self.flush()
        self.assertEqual(seen, [1])

    def test_nothing_to_store_is_nothing_to_do(self) -> None:
        """A replica at rest is committed; to drain it takes no time."""
        self.committer.kick()
        self.assertIsNone(self.storage.waiting)
        self.assertIsNone(self.successResultOf(self.committer.drained()))

    def test_bytes_that_wait_are_counted_down(self) -> None:
        """
        Durable writes stop counting as waiting, so that the limit admits new ones.
        """
        ended: list[str] = []
        for key in ("a", "b"):
            self.put(key, ended=ended)
            self.clock.advance(0)
        counts = [self.committer.waiting_bytes]
        while self.flush():
            counts.append(self.committer.waiting_bytes)
        self.assertEqual(counts, [2, 1, 0])

    def test_draining_waits_for_all_that_was_applied(self) -> None:
        """A node that stops loses nothing that it took."""
        ended: list[str] = []
        self.put("a", ended=ended)
        self.clock.advance(0)
        self.put("b", ended=ended)
        drained = self.committer.drained()
        self.flush()
        self.assertNoResult(drained)
        self.flush()
        self.successResultOf(drained)
        self.assertEqual(ended, ["a", "b"])

    def test_draining_ends_where_the_disk_is_full(self) -> None:
        """A node whose disk is full can be stopped."""
        ended: list[str] = []
        self.put("a", ended=ended)
        drained = self.committer.drained()
        self.refuse()
        self.successResultOf(drained)
        self.assertEqual(ended, ["a!"])
        self.flushLoggedErrors()

    def test_a_full_disk_fails_all_waiting_requests_and_keeps_nothing(self) -> None:
        """No write is half there: those in the commit and after it are taken back."""
        ended: list[str] = []
        self.put("a", ended=ended)
        self.flush()
        actor = self.replica.actor
        for key in ("b", "c"):
            self.put(key, ended=ended)
        self.refuse()
        self.assertEqual(sorted(ended), ["a", "b!", "c!"])
        self.assertTrue(self.committer.is_failing)
        self.assertEqual(self.committer.waiting_bytes, 0)
        self.assertEqual(dict(self.replica.applied.vv), {actor: 1})
        self.assertNotEqual(self.replica.actor, actor)
        self.assertEqual(self.deaths, [])

    def test_a_full_disk_is_tried_every_second(self) -> None:
        """Once there is room for the greatest version, writes are taken again."""
        ended: list[str] = []
        self.put("a", ended=ended)
        self.refuse()
        for _ in range(3):
            self.clock.advance(SETTINGS.full_disk_retry_s - 0.01)
            self.assertIsNone(self.storage.waiting)
            self.clock.advance(0.01)
            tried = self.storage.waiting
            assert tried is not None and tried.stage is not None
            self.assertEqual(len(tried.stage.versions[0].value or b""), 100)
            self.refuse()
        self.clock.advance(SETTINGS.full_disk_retry_s)
        self.flush()
        self.assertTrue(
            self.committer.is_failing, "it also has to drop what it tried with"
        )
        self.flush()
        self.assertFalse(self.committer.is_failing)
        self.assertEqual(self.storage.count(), 0)
        self.put("b", ended=ended)
        self.flush()
        self.assertEqual(ended, ["a!", "b"])
        self.clock.advance(10)
        self.assertIsNone(self.storage.waiting)

    def test_one_failure_more_is_no_second_try(self) -> None:
        """However many commits fail, the disk is tried once a second."""
        for _ in range(3):
            self.put("a", ended=[])
            self.refuse()
        self.assertEqual(len(self.clock.getDelayedCalls()), 1)

    def test_any_other_failure_is_the_end(self) -> None:
        """A node that cannot know what is on its disk must not answer."""
        ended: list[str] = []
        self.put("a", ended=ended)
        self.refuse(Broken("bad sector"))
        self.assertEqual(ended, [])
        self.assertEqual([f.type for f in self.deaths], [Broken])
        self.put("b", ended=ended)
        self.assertIsNone(self.storage.waiting)
        self.successResultOf(self.committer.drained())

    def test_a_write_after_the_stop(self) -> None:
        """A forwarded write may fill the crowd for which the last commit waited."""
        self.gather()
        self.put("b", ended=[])
        self.committer.stop()
        try:
            for _ in range(CONCURRENT_WRITES_MIN):
                self.put("c", ended=[])
        except AlreadyCancelled as error:
            self.fail(repr(error))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_nothing_happens_after_the_stop(self) -> None:
        """A node that was stopped commits nothing and tries nothing."""
        self.put("a", ended=[])
        self.refuse()
        self.committer.stop()
        self.put("b", ended=[])
        self.clock.advance(10)
        self.assertIsNone(self.storage.waiting)
        self.committer.stop()

    def test_a_node_that_must_end_tries_no_more(self) -> None:
        """A disk that was full and then fails otherwise is not written again."""
        self.put("a", ended=[])
        self.refuse()
        self.put("b", ended=[])
        self.refuse(Broken("bad sector"))
        self.clock.advance(10)
        self.assertIsNone(self.storage.waiting)
        self.assertEqual(len(self.deaths), 1)
