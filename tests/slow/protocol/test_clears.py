"""
A flush is one write, a clear, and acts like a DEL of each key (R65).

The checkers of the simulator watch each case.  ``resp/test_flushes.py`` has the
cases of one node.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from twisted.python.monkey import MonkeyPatcher

from tests.support.protocol.merging_case import MergingCase
from twisted_kvs.core.keys.rows import is_clear
from twisted_kvs.core.queries.feed import Feed, FeedPage
from twisted_kvs.replication.compaction.store_pass import CompactionPasses
from twisted_kvs.simulation.model.linearizability import LUA
from twisted_kvs.simulation.world import disk as simulated_disk
from twisted_kvs.simulation.world.redis_client import RefusedCommand
from twisted_kvs.storage.sqlite import writing

ALL, AWAY = (0, 1, 2), 2
"""The indexes of all nodes, and of the one that ``cut_off`` isolates."""


class ClearCase(MergingCase):
    """Three replicas that compact soon."""

    def setUp(self, **tuned: object) -> None:
        super().setUp(compact_interval_s=0.4, tombstone_bytes_min=1, **tuned)

    def run_at(self, at: int, *commands: str) -> None:
        """Send commands that must succeed, each a little later than the one before."""
        for command in commands:
            self.assertNotIsInstance(self.ask(at, command), RefusedCommand)
            self.cluster.advance(0.01)

    def stored(self, at: int) -> set[str]:
        """Return the keys that have a version on a node's disk."""
        return {row.key for row in self.cluster.disks[self.names[at]].rows()}

    def has_clears(self) -> bool:
        return any(is_clear(key) for at in ALL for key in self.stored(at))

    def hold_clears(self, *nodes: int, erases: bool = True) -> Callable[[], None]:
        """
        Keep some nodes, or all, from settling and dropping; return what ends that.

        :param erases: False: keep them from erasing instead.
        """
        sweepers = [self.node(at).replication.compactor.clears for at in nodes or ALL]
        name = "_is_due" if erases else "erase_slice"
        patches = MonkeyPatcher(*[(one, name, lambda *_: False) for one in sweepers])
        patches.patch()
        return patches.restore

    def assert_lasts(self, *expected: tuple[str, object]) -> None:
        """Heal, and check replies beside the clears, and when these are dropped."""
        self.injector.heal()
        self.assertTrue(self.cluster.advance(10, until=self.cluster.converged))
        for seconds in 0, 10:
            self.cluster.advance(seconds)
            for command, reply in expected:
                self.assert_everywhere(command, reply)
        self.assertFalse(self.has_clears())
        self.simulation.demand_converged()


class PlainValueTests(ClearCase):
    """A concurrent write competes with a flush as it would with a DEL."""

    def test_renewal_brings_no_value_back(self) -> None:
        self.run_at(0, "SET page old")
        self.cut_off()
        self.run_at(AWAY, "EXPIRE page 100")
        self.run_at(0, "FLUSHDB")
        self.assert_lasts(("GET page", None), ("DBSIZE", 0), ("KEYS *", []))

    def test_later_write_wins_also_at_keys_that_the_node_lacked(self) -> None:
        self.cut_off()
        self.run_at(AWAY, "SET earlier 1")
        self.run_at(0, "FLUSHDB")
        self.run_at(AWAY, "SET later 2")
        self.assert_lasts(("MGET earlier later", [None, b"2"]), ("DBSIZE", 1))

    def test_write_after_the_flush_stays_with_a_slow_clock(self) -> None:
        """Only its past shows that it is later, so that must outlast the clear."""
        self.injector.skew(1, -3600)
        resume = self.hold_clears()
        self.run_at(0, "SET page old", "FLUSHDB")
        self.client().put(self.names[1], "page", "new")
        self.cluster.advance(5)
        self.assert_everywhere("GET page", b"new")
        resume()
        self.assert_lasts(("GET page", b"new"))

    def test_value_from_a_fast_clock_is_flushed(self) -> None:
        self.injector.skew(1, 3600)
        self.run_at(1, "SET page old")
        self.run_at(0, "FLUSHDB")
        self.assert_lasts(("GET page", None))

    def test_loser_still_replaces_what_it_has_seen(self) -> None:
        """The replaced value has the latest timestamp, and arrives last."""
        self.injector.skew(1, 3600)
        self.cluster.advance(0.1)
        self.injector.partition(0b001)
        self.cluster.advance(4)
        self.run_at(1, "SET page first")
        self.run_at(AWAY, "SET page second")
        self.run_at(0, "FLUSHDB")
        self.assert_lasts(("GET page", None))

    def test_both_sides_flush(self) -> None:
        """Each clear has seen a value that is dated after both."""
        self.injector.skew(1, 3600)
        self.cut_off()
        self.run_at(1, "SET here 1")
        self.injector.skew(AWAY, 3600)
        self.run_at(AWAY, "SET there 2")
        self.injector.skew(AWAY, 0)
        self.run_at(0, "FLUSHDB")
        self.run_at(AWAY, "FLUSHDB", "SET new 3")
        self.assert_lasts(("MGET here there new", [None, None, b"3"]))

    def test_clears_of_two_processes_stay_apart(self) -> None:
        """The later one comes after the other, but need not have seen as much."""
        self.hold_clears()
        self.run_at(0, "FLUSHDB")
        self.injector.restart(0)
        self.cluster.advance(2)
        self.hold_clears()
        self.run_at(0, "FLUSHDB")
        self.assertEqual(len(self.stored(1)), 4)

    def test_loser_stays_hidden_without_compaction(self) -> None:
        """No pass of compaction seals it before the clear is settled."""
        self.cut_off()
        self.patch(CompactionPasses, "may_run", False)
        self.run_at(AWAY, "SET page lost")
        self.run_at(0, "FLUSHDB")
        self.assert_lasts(("GET page", None))

    def test_winner_keeps_its_etag(self) -> None:
        self.cut_off()
        self.run_at(0, "FLUSHDB")
        self.run_at(AWAY, "SET page new")
        replica, resume = self.node(AWAY).replica, self.hold_clears()
        etag = replica.etag("page", wall_us=0)
        self.injector.heal()
        self.cluster.advance(10, until=self.cluster.converged)
        self.assertEqual(replica.etag("page", wall_us=0), etag)
        resume()
        self.assert_lasts()
        self.assertEqual(replica.etag("page", wall_us=0), etag)

    def test_other_databases_stay(self) -> None:
        self.run_at(0, "SET page 1")
        line = self.connect(1)
        self.assertEqual([line.ask("SELECT", 1), line.ask("FLUSHDB")], ["OK"] * 2)
        self.assert_lasts(("GET page", b"1"))


class CrdtTests(ClearCase):
    """A concurrent change of a flushed CRDT keeps only what is new."""

    def test_only_new_items_stay(self) -> None:
        self.run_at(0, "HSET hash old 1", "INCRBY count 10", "RPUSH list old")
        self.cut_off()
        self.run_at(AWAY, "HSET hash new 2", "INCR count", "RPUSH list new")
        self.run_at(0, "FLUSHDB")
        self.assert_lasts(
            ("HKEYS hash", [b"new"]),
            ("GET count", b"1"),
            ("LRANGE list 0 -1", [b"new"]),
        )

    def test_earlier_delete_still_counts(self) -> None:
        self.run_at(0, "HSET hash old 1")
        self.cut_off()
        self.run_at(0, "DEL hash", "FLUSHDB", "FLUSHDB")
        self.run_at(AWAY, "HSET hash new 2")
        self.assert_lasts(("HKEYS hash", [b"new"]))

    def test_evicted_hash_stays_deleted(self) -> None:
        self.setUp(data_bytes_max=10**6, eviction_policy="allkeys-lru")
        # The store always reports its last key as one that may have a CRDT.
        self.run_at(0, "HSET hash old 1", "HSET last old 1")
        self.cut_off()
        self.node(0).eviction.evictions.evict({"hash": math.inf, "last": math.inf})
        self.cluster.advance(1)
        self.run_at(0, "FLUSHDB")
        self.run_at(AWAY, "HSET hash new 2")
        self.assert_lasts(("HKEYS hash", [b"new"]))

    def test_increment_of_a_plain_number(self) -> None:
        self.run_at(0, "SET count 10")
        self.cut_off()
        self.run_at(AWAY, "INCR count")
        self.run_at(0, "FLUSHDB")
        self.assert_lasts(("GET count", b"1"))

    def test_renewal_brings_no_expired_hash_back(self) -> None:
        self.run_at(0, "HSET hash old 1", "EXPIRE hash 6")
        self.cut_off()
        self.run_at(AWAY, "PERSIST hash")
        self.cluster.advance(3)
        self.run_at(0, "FLUSHDB")
        self.assert_lasts(("HKEYS hash", []))


class RemovalTests(ClearCase):
    """Replicas erase flushed keys, and then settle and drop the clear."""

    def test_keys_are_erased_while_a_member_is_away(self) -> None:
        self.run_at(0, "MSET a 1 b 2")
        self.cut_off()
        self.run_at(0, "FLUSHDB")
        self.cluster.advance(5)
        for at in 0, 1:
            self.assertTrue(all(map(is_clear, self.stored(at))))
        self.assertTrue(self.has_clears())
        self.assert_lasts(("DBSIZE", 0))

    def test_clear_stays_until_its_keys_are_erased(self) -> None:
        """The other replicas may settle and drop it meanwhile."""
        self.run_at(0, "MSET a 1 b 2")
        resume = self.hold_clears(1, erases=False)
        self.run_at(0, "FLUSHDB")
        self.cluster.advance(10)
        self.assertLess({"a", "b"}, self.stored(1))
        self.assert_everywhere("MGET a b", [None, None])
        self.assert_everywhere("DBSIZE", 0)
        self.assertFalse(self.node(1).replication.peer_vectors.hash_mismatches)
        resume()
        self.assert_lasts(("DBSIZE", 0))

    def test_read_while_the_clear_and_its_erasure_are_committed(self) -> None:
        """The store has dropped the value before the node publishes the commit."""
        self.patch(writing, "SMALL_ROWS", 0)  # No commit goes into the log.
        value, node = "v" * 200, self.node(1)
        self.run_at(0, f"SET page {value}")
        self.cluster.advance(5)
        disk, clears = self.cluster.disks[node.me], node.replica.antichains.clears
        disk.is_stalled = True
        # The clear arrives while another commit is under way.
        self.simulation.clients.put(0, 1, 0)
        self.cluster.advance(0.02)
        self.connect(0).send("FLUSHDB")
        self.assertTrue(self.cluster.advance(0.2, until=lambda: bool(clears.applied)))
        node.replication.compactor.clears.erase_slice()
        self.patch(simulated_disk, "EARLY_EVERY", 1)
        disk.finish_commit()
        self.cluster.advance(0.01)
        self.assertIn(self.client().get(node.me, "page"), (value, None))
        disk.is_stalled = False
        self.assert_lasts(("GET page", None))

    def test_restart_before_the_keys_are_erased(self) -> None:
        self.run_at(0, "MSET a 1 b 2")
        self.hold_clears(1, erases=False)
        self.run_at(0, "FLUSHDB")
        self.cluster.advance(5)
        self.injector.restart(1)
        self.cluster.advance(2)
        self.assert_lasts(("MGET a b", [None, None]))
        self.assertEqual(self.stored(1), set())

    def test_old_disk_returns_after_the_drop(self) -> None:
        self.run_at(0, "MSET a 1 b 2")
        self.injector.backup(1)
        self.run_at(0, "FLUSHDB")
        self.assert_lasts()
        self.injector.restore(1)
        self.cluster.advance(5)
        self.assert_lasts(("MGET a b", [None, None]))


class MajorityTests(ClearCase):
    """A clear spares the majority keys; a flush deletes them with a vote."""

    def setUp(self, **tuned: object) -> None:
        super().setUp(majority_keys=("major.*",))
        self.cluster.advance(3)

    def test_flush_deletes_them(self) -> None:
        self.run_at(0, "SET major.lock 1", "SET page 1", "FLUSHDB")
        self.assert_lasts(("MGET major.lock page", [None, None]))

    def test_minority_deletes_none(self) -> None:
        self.cut_off()
        self.run_at(0, "SET major.lock 1")
        self.run_at(AWAY, "FLUSHDB")
        self.assert_lasts(("GET major.lock", b"1"))


class LongStepTests(ClearCase):
    """A step that runs across reactor turns sees all of a flush, or nothing."""

    def test_flush_restarts_a_reader(self) -> None:
        self.run_at(0, "MSET a 1 b 2")
        line = self.connect(0)
        slow = "EVAL_RO", LUA["slow"], 0, 0.5
        for words in ("MULTI",), ("GET", "a"), slow, ("GET", "b"):
            line.ask(*words)
        line.send("EXEC")
        self.cluster.advance(0.2)
        self.run_at(0, "FLUSHDB")
        self.assertIn(line.answer(limit_s=5), ([b"1", None, b"2"], [None] * 3))


class FeedTests(ClearCase):
    """The feed does not list flushed keys; their readers begin anew."""

    def read(self, feed: Feed) -> FeedPage:
        replica = self.node(1).replica
        return feed.read(replica.antichains, replica.durable)

    def test_one_reset_for_a_flush(self) -> None:
        self.run_at(0, "SET page 1")
        early, late = Feed(""), Feed("")
        self.read(early), self.read(late)
        self.run_at(0, "FLUSHDB")
        self.assertTrue(self.read(early).reset)
        self.assert_lasts()
        self.assertEqual([self.read(one).reset for one in (early, late)], [False, True])

    def test_reset_after_a_restart(self) -> None:
        self.run_at(0, "SET page 1")
        self.read(feed := Feed(""))
        self.run_at(0, "FLUSHDB")
        self.assert_lasts()
        self.injector.restart(1)
        self.assertTrue(self.read(feed).reset)

    def test_no_reset_for_another_database(self) -> None:
        self.read(feed := Feed("page"))
        line = self.connect(0)
        line.ask("SELECT", 1), line.ask("FLUSHDB")
        self.assert_lasts()
        self.assertFalse(self.read(feed).reset)
