"""R6: replicas whose disks are full, or have room for deletes only."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from tests.support.protocol.merging_case import MergingCase
from tests.support.resp.long_steps import KEYS, PAIRS, LongStepCase, send_together
from tests.support.resp.order_case import FailoverCase
from tests.support.resp.sites_case import SitesCase
from twisted_kvs.core.errors import StorageFull
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.state import Commit, CommitResult
from twisted_kvs.eviction import capacity
from twisted_kvs.replication.compaction import backpressure
from twisted_kvs.simulation.world.disk import SimulatedDisk
from twisted_kvs.web.answers import Answers


class ShortTests(FailoverCase):
    """Three replicas and a proxy."""

    def begin(self, *short: int, **tuned: object) -> None:
        self.start(4, k=3, **tuned)
        self.cluster.advance(3)
        self.lines = [self.connect(at) for at in range(4)]
        for command in "MSET a 1 b 2 c 3", "RPUSH q x y", "HSET h f 1 g 2":
            self.lines[0].ask(*command.split())
        for at in short:
            self.simulation.injector.short(at)
        self.cluster.advance(3)

    def test_all_replicas(self) -> None:
        """Every node removes data, and refuses to add some."""
        self.begin(0, 1, 2)
        for line in self.lines:
            for command in "SET new 1", "RPUSH q z", "HSET h new 1":
                self.assert_refused(line.ask(*command.split()), "MISCONF")
        self.assertEqual(self.lines[1].ask("LPOP", "q"), b"x")
        self.assertEqual(self.lines[2].ask("HDEL", "h", "f"), 1)
        self.assertEqual(self.lines[3].ask("DEL", "a"), 1)
        answers = Answers(self.node(1))
        with self.assertRaises(StorageFull):
            self.cluster.wait(answers.put("new", b"1", EMPTY_PAYLOAD))
        deleted = self.cluster.wait(answers.delete("b", EMPTY_PAYLOAD))
        self.assertEqual(deleted.status, 200)
        self.assertEqual(self.lines[0].ask("FLUSHALL"), "OK")
        self.cluster.advance(20)
        self.assertEqual([self.process(at).disk.rows() for at in range(3)], [[]] * 3)

    def test_a_replica_with_room_is_the_primary(self) -> None:
        """Writes succeed while one replica has room, or as soon as one has it again."""
        self.begin(0, 1)
        self.assertEqual(self.primaries(), [2])
        self.assertEqual(self.lines[0].ask("INCR", "n"), 1)
        self.simulation.injector.short(2)
        self.cluster.advance(3)
        self.simulation.injector.full(1, False)
        self.cluster.advance(3)
        self.assertEqual(self.primaries(), [1])
        self.assertEqual(self.lines[0].ask("INCR", "n"), 2)

    def test_a_replica_that_is_behind_is_not(self) -> None:
        """A replica that could not store some writes must not answer without them."""
        self.begin(0, 1)
        for at in 0, 1:
            self.process(at).disk.full = True
        self.lines[2].ask("SET", "a", "new")
        self.cluster.advance(1.5)
        self.simulation.injector.short(2)
        for at in 0, 1:
            self.process(at).disk.full = False
        self.cluster.advance(2.5)
        self.assertEqual(self.primaries(), [2])
        self.cluster.advance(8)
        self.assertTrue(self.cluster.converged())

    def test_a_flush_misses_no_key_of_a_silent_primary(self) -> None:
        """The replica that is asked lacks a key, so the listing waits, too."""
        self.begin(0, 1)
        for at in 0, 1:
            self.process(at).disk.full = True
        self.lines[2].ask("SET", "new", "1")
        self.cluster.advance(1.5)
        for at in 0, 1:
            self.process(at).disk.full = False
        self.cluster.advance(1.5)
        committer = self.node(0).committer
        self.assertEqual((committer.falls_behind, committer.is_failing), (True, False))
        self.simulation.injector.pause(2, 3000)
        self.assertEqual(self.lines[0].ask("FLUSHALL", limit_s=15), "OK")
        self.cluster.advance(15)
        self.assertEqual(self.lines[2].ask("DBSIZE"), 0)

    def test_deletes_wait_for_a_slow_replica(self) -> None:
        """
        Deletes wait, though not forever, because a replica that is short of space could
        not take them all at once.
        """
        self.patch(backpressure, "LAG_MAX", 20)
        self.begin()
        parts = [[f"k{part}:{n}" for n in range(30)] for part in range(2)]
        self.lines[0].ask("MSET", *[w for keys in parts for k in keys for w in (k, 1)])
        self.simulation.injector.short(2)
        self.cluster.advance(3)
        self.process(2).disk.delay_s = 30, 30
        self.assertEqual(self.lines[0].ask("DEL", *parts[0]), 30)
        self.lines[0].send("DEL", *parts[1])
        self.cluster.advance(5)
        self.assertEqual(self.lines[0].received(), [])
        self.assertEqual(self.lines[0].answer(limit_s=10), 30)

    def test_a_cache_evicts(self) -> None:
        """A cache evicts below its cap, but only when no replica has room."""
        self.begin(0, 1, data_bytes_max=2**30, eviction_policy="allkeys-lru")
        self.assertEqual(self.lines[0].ask("DBSIZE"), 5)
        self.simulation.injector.short(2)
        self.cluster.advance(5)
        self.assertIn(self.lines[0].ask("DBSIZE"), range(5))

    def lack(self, size: int, *expiring: str) -> list[object]:
        """Let each disk lack some bytes; return whether each of the keys stays."""
        missing = property(lambda disk: size * disk.is_low)
        self.patch(SimulatedDisk, "missing_bytes", missing)
        for key in expiring:
            self.lines[0].ask("EXPIRE", key, 9999)
        for at in range(3):
            self.simulation.injector.short(at)
        self.cluster.advance(40)
        return [self.lines[0].ask("EXISTS", key) for key in expiring]

    def test_no_eviction_in_vain(self) -> None:
        """Keys stay if only those that the policy spares would free enough."""
        self.begin(data_bytes_max=2**30, eviction_policy="volatile-lru")
        self.lines[0].ask("SET", "kept", "x" * 50_000)
        self.lines[0].ask("RPUSH", "jobs", *["x" * 100] * 500)
        self.assertEqual(self.lack(20_000, "a", "b"), [1, 1])

    def test_the_rows_of_a_list_count(self) -> None:
        """A long list is evicted, although its own key is small."""
        self.begin(data_bytes_max=2**30, eviction_policy="volatile-lru")
        self.lines[0].ask("RPUSH", "jobs", *["x" * 100] * 500)
        self.assertEqual(self.lack(20_000, "jobs"), [0])

    def test_many_small_keys(self) -> None:
        """Small keys count with their size on the disk, also over several rounds."""
        self.patch(capacity, "ESTIMATE_QUERIES", 1)
        self.begin(data_bytes_max=2**30, eviction_policy="allkeys-lru")
        self.lines[0].ask("MSET", *[word for n in range(300) for word in (n, 1)])
        self.assertEqual(self.lack(30_000, "a"), [0])

    def test_a_rewrite_that_does_not_fit(self) -> None:
        """
        The rewrite is refused before its commit, whose failure would stop deletes.
        """
        self.begin()
        self.lines[0].ask("SET", "large", "x" * 200_000)
        self.patch(SimulatedDisk, "write_bytes_max", 100_000)
        self.lack(1)
        for line, key in zip(self.lines, "abcq", strict=True):
            self.assert_refused(line.ask("EXPIRE", "large", 9999), "MISCONF")
            self.assertEqual(line.ask("DEL", key), 1)
        self.assertEqual(self.lines[0].ask("TTL", "large"), -1)

    def test_a_cache_that_is_cut_off_does_not(self) -> None:
        """
        A full cache that is cut off evicts nothing, because its evictions would reach
        the replicas that have room.
        """
        self.begin(0, data_bytes_max=2**30, eviction_policy="allkeys-lru")
        self.simulation.injector.partition(0b0001)
        self.cluster.advance(40)
        self.simulation.injector.heal()
        self.cluster.advance(10)
        self.assertEqual(self.lines[1].ask("DBSIZE"), 5)


class RewriteTests(MergingCase):
    """On a full btrfs, each rewrite of a long value would use up some reserve."""

    LONG = "x" * 2000

    def fill(self, *, is_full: bool = True) -> None:
        for disk in self.cluster.disks.values():
            disk.is_low = is_full

    def long_pasts(self, key: str) -> list[bool]:
        """Return for each long version on all disks whether it has its past."""
        found = [v for disk in self.cluster.disks.values() for v in disk.versions(key)]
        return [bool(v.past) for v in found if len(v.value or b"") >= len(self.LONG)]

    def test_until_there_is_room(self) -> None:
        """The past is dropped when there is room again, without another write."""
        self.ask(0, "SET a 1")
        self.ask(0, f"SET k {self.LONG}")
        self.cluster.advance(0.1)
        self.fill()
        self.cluster.advance(15)
        self.assertEqual(self.long_pasts("k"), [True] * 3)
        self.fill(is_full=False)
        self.cluster.advance(15)
        self.assertEqual(self.long_pasts("k"), [False] * 3)

    def test_no_backoff(self) -> None:
        """The values that a pass must leave do not delay the next one."""
        self.setUp(compact_versions=1, compact_pause_s=0.04)
        self.ask(0, "SET a 1")
        self.ask(0, "SET expiring 1 EX 8")
        self.ask(0, "MSET " + " ".join(f"k{n} {self.LONG}" for n in range(50)))
        self.cluster.advance(0.1)
        self.fill()
        self.cluster.advance(14)
        found = self.cluster.disks[self.names[0]].versions("expiring")
        self.assertEqual([one.value for one in found if one.value], [])

    def test_during_a_pass(self) -> None:
        """A pass that began with room rewrites nothing once the disk is full."""
        self.setUp(compact_versions=1, compact_pause_s=0.04)
        self.ask(0, "SET a 1")
        self.ask(0, "MSET " + " ".join(f"k{n} {self.LONG}" for n in range(50)))

        def kept() -> int:
            return sum(sum(self.long_pasts(f"k{n}")) for n in range(50))

        self.cluster.advance(0.1)
        self.assertTrue(self.cluster.advance(15, until=lambda: kept() < 150))
        self.fill()
        self.cluster.advance(0.1)  # The slices under way end.
        before = kept()
        self.cluster.advance(10)
        self.assertEqual(kept(), before)

    def heal_and_fill(self) -> None:
        self.injector.heal()
        disks = self.cluster.disks.values()
        self.cluster.advance(10, until=lambda: all(len(d.rows()) > 1 for d in disks))
        self.fill()
        self.cluster.advance(20)

    def test_beside_a_short_sibling(self) -> None:
        """Compaction finds the key by that sibling, too."""
        self.ask(0, "SET k old")
        self.cut_off()
        self.ask(0, "DEL k")
        self.cluster.advance(0.2)
        self.ask(2, f"SET k {self.LONG}")
        self.heal_and_fill()
        self.assertEqual(self.long_pasts("k"), [True] * 3)

    def test_emptied_by_a_merge(self) -> None:
        """The siblings are removed while the disk is full, because that frees space."""
        self.ask(0, f"HSET h f {self.LONG} g {self.LONG}")
        self.cluster.advance(1)
        self.cut_off()
        self.ask(0, "HDEL h f")
        self.ask(2, "HDEL h g")
        self.heal_and_fill()
        self.assertEqual(
            [disk.rows() for disk in self.cluster.disks.values()], [[]] * 3
        )


class StageTests(LongStepCase):
    """The disk refuses the commit that would make a long step's stage visible (R52)."""

    def refuse_last_commit(self) -> SimulatedDisk:
        disk = self.cluster.disks[self.names[0]]
        self.simulation.injector.slow(0, 50)
        commit = disk.commit

        def fill(one: Commit) -> Deferred[CommitResult]:
            disk.full |= one.validate is not None and not disk.refused
            return commit(one)

        self.patch(disk, "commit", fill)
        send_together(self.long, "SLEEP 0.25", f"MSET {PAIRS}")
        self.assertTrue(self.cluster.advance(5, until=lambda: disk.refused > 0))
        self.assertEqual(self.stored(disk), 40)
        return disk

    def stored(self, disk: SimulatedDisk) -> int:
        return len(disk.stored_keys() & {*KEYS.split()})

    def test_the_stage_is_dropped(self) -> None:
        """
        The stage's space is freed without a restart, even if the disk stays full for a
        while.
        """
        disk = self.refuse_last_commit()
        before = {one.dot for one in disk.rows() if one.key in KEYS.split()}
        self.assertEqual(len(before), 40)
        self.cluster.advance(3)
        disk.full = False
        self.cluster.advance(10)
        self.assertEqual(before & {one.dot for one in disk.rows()}, set())

    def test_the_stage_has_filled_the_disk(self) -> None:
        """The node drops the stage before it tests for room."""
        disk = self.refuse_last_commit()
        commit = disk.commit

        def fill(one: Commit) -> Deferred[CommitResult]:
            disk.full = one.stage is not None and self.stored(disk) == 40
            return commit(one)

        self.simulation.injector.partition(0b0001)
        self.patch(disk, "commit", fill)
        self.cluster.advance(5)
        self.assertFalse(self.node(0).committer.is_failing)


class SiteTests(SitesCase):
    """Each site has one replica."""

    def test_another_site_stands_in(self) -> None:
        """The other site takes the writes while it has room."""
        self.spread("ab", k=2)
        self.simulation.injector.short(0)
        self.cluster.advance(5)
        self.assertEqual(self.lines[0].ask("SET", "k", 1, limit_s=3), "OK")
        self.simulation.injector.short(1)
        self.cluster.advance(5)
        self.assertEqual(self.lines[0].ask("DEL", "k", limit_s=3), 1)
