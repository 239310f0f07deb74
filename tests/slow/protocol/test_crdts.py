"""
R32 to R34: no change of a CRDT is lost or undone.

The last of three replicas is the one that is away.
"""

from __future__ import annotations

from twisted.logger import capturedLogs, formatEvent

from tests.support.protocol.merging_case import MergingCase
from twisted_kvs.simulation.histories import ORDINARY

REMOVED_S = 45.0
"""After this the others no longer wait for a removed member, and have compacted."""


class RemovedNodeTests(MergingCase):
    """A node changes a value while it is cut off and removed."""

    def delete_meanwhile(self) -> None:
        self.ask(0, "SADD k old")
        self.cut_off()
        self.ask(2, "SADD k new")
        self.remove()
        self.ask(0, "DEL k")
        self.cluster.advance(REMOVED_S)

    def test_a_deleted_set_stays_deleted(self) -> None:
        """Only the member that the node has added returns with it."""
        self.delete_meanwhile()
        self.take_back()
        self.assert_everywhere("SMEMBERS k", [b"new"])

    def test_it_is_added_long_after_the_partition(self) -> None:
        """The node has learned of its removal by then."""
        self.delete_meanwhile()
        self.injector.heal()
        self.cluster.advance(REMOVED_S)
        self.assertTrue(self.node(2).members.removed)
        self.take_back()
        self.assert_everywhere("SMEMBERS k", [b"new"])

    def test_its_changes_arrive_long_after_its_confirmation(self) -> None:
        """A delete is kept until the members have the node's last writes."""
        self.delete_meanwhile()
        held = [
            self.patch(
                self.node(at).replication.delta_receiver, "may_take", lambda *_: False
            )
            for at in (0, 1)
        ]
        self.injector.heal()
        self.cluster.advance(REMOVED_S)
        self.assertEqual(self.node(0).members.unaware(), [])
        for patch in held:
            patch.restore()
        self.take_back()
        self.assert_everywhere("SMEMBERS k", [b"new"])

    def test_it_forgets_its_removal(self) -> None:
        """Compaction waits 30 s even for a node that has confirmed it (R12)."""
        self.ask(0, "SET k 10")
        self.cluster.advance(1)
        self.injector.backup(2)
        self.remove()
        self.ask(0, "DEL k")
        self.cluster.advance(15)
        self.assertEqual(self.node(0).members.unaware(), [])
        self.assertEqual(self.node(0).replication.compactor.stable, {})
        self.injector.partition(0b100)
        self.injector.restore(2)
        self.cluster.advance(4)
        self.assertEqual(self.ask(2, "INCR k"), 11)
        self.take_back()
        self.assert_everywhere("GET k", b"1")

    def test_it_has_confirmed_only_an_earlier_removal(self) -> None:
        """A delete is kept for the node until it confirms its last removal (R16)."""
        last, members = self.names[2], self.node(0).members
        self.ask(0, "SADD k old")
        self.cluster.advance(1)
        self.remove()
        self.cluster.advance(5)
        self.assertEqual(members.unaware(), [])
        # The node hears that it is a member again, but cannot confirm that.
        adding = self.simulation.testbed.timeline.change_view(self.node(0), "add", last)
        self.assertTrue(self.cluster.advance(1, until=lambda: last in members.peers))
        for at in (0, 1):
            self.injector.cut_one_way(2, at)
        self.cluster.wait(adding)
        self.cut_off()
        self.assertEqual(self.ask(2, "SADD k new"), 1)
        self.remove()
        self.ask(0, "DEL k")
        self.cluster.advance(REMOVED_S)
        self.take_back()
        self.assert_everywhere("SMEMBERS k", [b"new"])

    def test_the_delete_is_not_kept_for_ever(self) -> None:
        """A node that never returns costs space for a day."""
        self.setUp(removed_dial_s=2 * REMOVED_S)
        self.delete_meanwhile()
        self.assertEqual(self.cluster.disks[self.names[0]].count(), 1)
        self.cluster.advance(2 * REMOVED_S)
        self.assertEqual(self.cluster.disks[self.names[0]].count(), 0)

    def test_a_plain_value_returns_with_an_increment(self) -> None:
        """The limit in the guarantees: no plain delete is kept for the node."""
        self.ask(0, "SET k 10")
        self.cut_off()
        self.ask(2, "INCR k")
        self.remove()
        self.ask(0, "DEL k")
        self.cluster.advance(REMOVED_S)
        self.take_back()
        self.assert_everywhere("GET k", b"11")

    def test_not_within_30_s_of_the_removal(self) -> None:
        """
        A plain delete is kept for 30 s after the removal, however long the node had
        been silent, and although the others restart.
        """
        self.ask(0, "SET k 10")
        self.cut_off()
        self.ask(2, "INCR k")
        self.ask(0, "DEL k")
        self.cluster.advance(REMOVED_S)
        self.remove()
        self.cluster.advance(10)
        for at in (0, 1):
            self.injector.restart(at)
        self.cluster.advance(10)
        self.take_back()
        self.assert_everywhere("GET k", b"1")

    def test_a_value_that_has_expired_returns_with_a_change(self) -> None:
        """
        The limit in the guarantees: no expired value is kept for the node, or all rate
        limits of a day would be kept.
        """
        self.ask(0, "SADD k old")
        self.cut_off()
        self.ask(2, "SADD k new")
        self.remove()
        self.ask(0, "EXPIRE k 1")
        self.cluster.advance(REMOVED_S)
        self.take_back()
        self.assert_everywhere("SMISMEMBER k old new", [1, 1])

    def count_meanwhile(self) -> None:
        self.ask(0, "SET other value")
        self.cut_off()
        self.ask(2, "INCRBY k 1000")
        self.remove()
        self.restart_and_count(12)
        self.cluster.advance(REMOVED_S)
        self.let_fold()
        self.take_back()

    def test_its_increments_count(self) -> None:
        """The node's increments count, however often the others have restarted."""
        self.count_meanwhile()
        self.assert_everywhere("GET k", b"1014")

    def test_its_process_counts_on_after_its_actor_has_retired(self) -> None:
        """The others do not fold the share of a process that still runs (R34)."""
        self.setUp(writers_kept=1)
        self.ask(2, "INCRBY k 100")
        self.cut_off()
        self.remove()
        self.cluster.advance(REMOVED_S)
        retired = self.node(0).replica.applied.retired
        self.assertTrue(retired.entries(retired.head))
        self.take_back()
        # Only the first node learns that all members have its increment.
        self.injector.cut_one_way(1, 2)
        self.ask(0, "INCR k")
        self.cluster.advance(15)
        self.cut_off()
        # This write would fold the older of the two writers.
        self.ask(0, "INCR k")
        self.ask(2, "INCRBY k 1000")
        self.take_back()
        self.assert_everywhere("GET k", b"1102")

    def test_increments_behind_the_horizon(self) -> None:
        """After more than a day, increments may be ignored, but the log says so."""
        self.setUp(removed_dial_s=ORDINARY.leaving_s)
        with capturedLogs() as events:
            self.count_meanwhile()
        self.assert_everywhere("GET k", b"14")
        self.assertGreater(self.node(0).replication.compactor.doubted, 0)
        self.assertIn("may have been ignored", "\n".join(map(formatEvent, events)))


class OldDiskTests(MergingCase):
    """A node changes a value in an old copy of its disk."""

    def test_a_forgotten_removal_still_holds(self) -> None:
        """The old copy knows an earlier removal of the score, the others none."""
        # At another node: a removal keeps nothing of its own writer's share.
        self.ask(1, "ZINCRBY k 1 x")
        self.cluster.advance(0.1)
        for command in ("ZADD k 1 y", "ZREM k x", "ZINCRBY k 64 x"):
            self.ask(0, command)
        self.cluster.advance(1)
        self.injector.backup(2)
        self.ask(0, "ZREM k x")
        self.cluster.advance(10)
        self.cut_off()
        self.injector.restore(2)
        self.cluster.advance(1)
        self.assertEqual(self.ask(2, "ZINCRBY k 128 x"), b"192")
        self.assertEqual(self.ask(1, "ZINCRBY k 256 x"), b"256")
        self.injector.heal()
        self.cluster.advance(10)
        self.assert_everywhere("ZSCORE k x", b"384")


class SealTests(MergingCase):
    """What the first node knows of the members is outdated before it writes a seal."""

    def test_an_increment_outlives_the_disk_of_its_node(self) -> None:
        """A delete is not sealed on a report from before the loss of a disk (R12)."""
        self.ask(0, "INCRBY k 10")
        self.cut_off()
        self.ask(2, "INCR k")
        self.ask(0, "DEL k")
        self.cluster.advance(5)
        # The second node has reported the delete, and only then gets the increment.
        self.injector.heal()
        self.injector.partition(0b001)
        self.cluster.advance(5)
        # The last node reports the delete from a new disk, without its increment.
        self.injector.heal()
        self.injector.partition(0b010)
        self.injector.replace(2)
        self.cluster.advance(15)
        self.take_back()
        self.assert_everywhere("GET k", b"1")

    def test_a_slow_clock_is_added_between_two_seals(self) -> None:
        """Compaction spares the values that have not expired at a new member (R27)."""
        # One key in each slice, and time for a view change between two slices.
        self.setUp(compact_versions=1, compact_pause_s=2.0)
        expires_s = self.cluster.wall_us(self.names[0]) // 10**6 + int(REMOVED_S)
        for key in "ab":
            self.ask(0, f"SET {key} v EXAT {expires_s}")
        self.remove()
        self.trust_own_clocks()
        self.cluster.set_skew(self.names[2], -3600 * 10**6)
        compactor = self.node(0).replication.compactor
        self.cluster.advance(2 * REMOVED_S, until=lambda: compactor.seals > 0)
        self.assertEqual(compactor.seals, 1)
        self.take_back()
        self.assertEqual(self.ask(2, "EXISTS a b"), 1)


class PlainWriteTests(MergingCase):
    """A node that has no counter writes its key while others count."""

    def count_apart(self) -> None:
        self.cut_off()
        self.ask(0, "INCRBY k 2")
        self.ask(1, "INCRBY k 3")
        self.cluster.advance(1)

    def test_a_later_set_hides_no_increment(self) -> None:
        """Concurrent increments are added to the value of the SET."""
        self.count_apart()
        self.ask(2, "SET k 100")
        self.take_back()
        self.assert_everywhere("GET k", b"105")

    def test_a_later_put_hides_no_increment(self) -> None:
        """
        Concurrent increments are added to the value of an HTTP PUT, even if the counter
        began with a plain value.
        """
        self.ask(0, "SET k 10")
        self.count_apart()
        self.client().put(self.names[2], "k", 100)
        self.take_back()
        self.assert_everywhere("GET k", b"105")

    def test_a_later_delete_hides_no_increment(self) -> None:
        """The delete removes only the value that it has seen."""
        self.ask(0, "SET k 10")
        self.count_apart()
        self.ask(2, "DEL k")
        self.take_back()
        self.assert_everywhere("GET k", b"5")


class GrowthTests(MergingCase):
    """What a counter stores."""

    def size_after(self, restarts: int) -> int:
        self.restart_and_count(restarts)
        self.let_fold()
        [version] = self.node(0).replica.antichains.applied("k")
        return len(version.value or b"")

    def test_a_counter_does_not_grow_with_restarts(self) -> None:
        """
        A counter names its last eight writers; the others have one share together.
        """
        size = self.size_after(12)
        self.assertIn(size, range(400, 600))
        self.assertLessEqual(self.size_after(20), size)
        self.assert_everywhere("GET k", b"36")
