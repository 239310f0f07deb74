"""A replica says why it cannot be the primary, and a handover acts on that (R38)."""

from __future__ import annotations

from twisted.logger import capturedLogs, formatEvent

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.errors import StoreLocked
from twisted_kvs.core.messages.peer import Hindrance
from twisted_kvs.replication.failover.successors import STALLED_S
from twisted_kvs.simulation.world import disk


class HindranceCase(ClusterCase):
    """The first node is the primary, and the second one its successor."""

    def begin(self, replicas: int = 2) -> None:
        self.start(replicas, replicas)
        self.injector = self.simulation.injector
        self.cluster.advance(2)

    def write(self) -> None:
        """Write at the primary, and wait until it has given up its pushes."""
        self.client().put(self.names[0], "k", "v")
        self.client().put(self.names[0], "k", "w")
        self.cluster.advance(2.4)

    def refuse_a_delta(self) -> None:
        """Fill the successor's disk; return when a delta has just failed to fit."""
        self.injector.full(1, True)
        self.injector.short(1)
        self.write()
        committer = self.node(1).committer
        advance = self.cluster.advance
        self.assertTrue(advance(9, until=lambda: not committer.pauses_deltas))
        self.assertTrue(advance(9, until=lambda: committer.pauses_deltas))

    def stall(self, seconds: float) -> None:
        """Let the successor's disk stall for 4 s, and then for ``seconds`` more."""
        self.injector.stall(1, round((4 + seconds) * 1000))
        began = self.cluster.clock.seconds()
        self.write()
        self.cluster.advance(began + 4 - self.cluster.clock.seconds())

    def stop_primary(self) -> tuple[float, str]:
        """Return the seconds that the stop takes, and the obstacle that it logs."""
        began, process = self.cluster.clock.seconds(), self.cluster.processes[0]
        self.simulation.testbed.timeline.stops(process)
        with capturedLogs() as logs:
            self.cluster.wait(self.cluster.stop(process, drains=False), limit_s=30)
        self.injector.end(0)
        lines = [one for one in map(formatEvent, logs) if "handover has failed" in one]
        return self.cluster.clock.seconds() - began, " ".join(lines)

    def heard(self) -> Hindrance | None:
        """Return what the primary knows of its successor."""
        return self.node(0).replication.replica_set.of(self.names[1]).hindrance

    def assert_passed_on(self, obstacle: str, to: int = 1) -> None:
        self.assertEqual(obstacle, "")
        [version] = self.node(to).replica.antichains.durable("k")
        self.assertEqual(version.value, b'"w"')


class FullDiskTests(HindranceCase):
    """The commits of the only other replica fail."""

    def test_room_again_during_the_pause_of_deltas(self) -> None:
        """The primary waits until its successor accepts deltas again."""
        self.begin()
        self.refuse_a_delta()
        self.injector.full(1, False)
        took_s, obstacle = self.stop_primary()
        self.assert_passed_on(obstacle)
        self.assertGreater(took_s, 4)

    def test_room_again_and_a_long_transfer(self) -> None:
        """The primary does not give up while the retry is under way."""
        self.begin()
        self.refuse_a_delta()
        self.injector.full(1, False)
        slow_disk = self.cluster.disks[self.names[1]]
        self.cluster.clock.callLater(3, setattr, slow_disk, "delay_s", (2.9, 2.9))
        took_s, obstacle = self.stop_primary()
        self.assert_passed_on(obstacle)
        self.assertGreater(took_s, 7)

    def test_disk_that_stays_full(self) -> None:
        """The primary gives up after one retry."""
        self.begin()
        self.refuse_a_delta()
        took_s, obstacle = self.stop_primary()
        self.assertIn(f"the disk of {self.names[1]} is full", obstacle)
        self.assertLess(took_s, 8)

    def test_locked_database_is_no_full_disk(self) -> None:
        """The log names the lock."""

        def refuse() -> bool:
            raise StoreLocked("locked")

        self.patch(disk, "_refuse", refuse)
        self.begin()
        self.patch(self.cluster.disks[self.names[1]].log, "_write", lambda *_: refuse())
        self.injector.full(1, True)
        self.write()
        self.assertIn(f"database of {self.names[1]} is locked", self.stop_primary()[1])

    def test_operators_see_the_reason_while_it_lasts(self) -> None:
        """The replica and its peer both have it in their status."""

        def shown() -> list[str | None]:
            statuses = [node.reports.status() for node in self.nodes()]
            return [status.member(self.names[1]).hindrance for status in statuses]

        self.begin()
        self.injector.full(1, True)
        self.write()
        self.assertEqual(shown(), ["disk_full"] * 2)
        self.injector.full(1, False)
        self.cluster.advance(3)
        self.assertEqual(shown(), [None] * 2)


class StallTests(HindranceCase):
    """The disk of the successor stalls."""

    def test_stall_of_a_replica_without_a_place(self) -> None:
        """The primary waits for its end."""
        self.begin()
        self.stall(9)
        self.node(1).primary_order.give_way()
        self.cluster.advance(1)
        self.assertEqual(self.node(0).primary_order.queue(), self.names[:1])
        self.assert_passed_on(self.stop_primary()[1])

    def test_stall_that_does_not_end(self) -> None:
        """The primary gives up, and logs the stall."""
        self.begin()
        self.stall(60)
        took_s, obstacle = self.stop_primary()
        self.assertIn(f"the disk of {self.names[1]} stalls", obstacle)
        self.assertLess(took_s, STALLED_S + 2)

    def test_next_replica_gets_the_writes(self) -> None:
        """The stalled replica has moved back, so the primary does not wait for it."""
        self.begin(replicas=3)
        self.stall(60)
        took_s, obstacle = self.stop_primary()
        self.assert_passed_on(obstacle, to=2)
        self.assertLess(took_s, 1)
        order = self.node(2).primary_order
        self.assertTrue(self.cluster.advance(4, until=lambda: order.is_primary))


class TwoStopsTests(HindranceCase):
    """The successor was told to stop, too."""

    def test_draining_replica_with_a_slow_disk(self) -> None:
        """The primary waits longer than for the retry of a commit."""
        self.begin()
        self.cluster.disks[self.names[1]].delay_s = 2.5, 2.5
        self.node(1).leave()
        self.client().put(self.names[0], "k", "v")
        self.client().put(self.names[0], "k", "w")
        self.assertIs(self.heard(), Hindrance.DRAINING)
        took_s, obstacle = self.stop_primary()
        self.assert_passed_on(obstacle)
        self.assertGreater(took_s, 2)

    def test_no_wait_for_a_replica_whose_drain_is_over(self) -> None:
        """Nodes that are stopped together log no failure."""
        self.begin()
        self.stall(60)
        self.node(1).leave()
        self.node(1).hand_over()
        self.cluster.advance(0.1)
        took_s, obstacle = self.stop_primary()
        self.assertEqual(obstacle, "")
        self.assertLess(took_s, 1)

    def test_drain_that_ends_during_the_handover(self) -> None:
        """The primary gives up then, and logs the stop."""
        self.begin()
        self.stall(60)
        self.node(1).leave()
        self.cluster.clock.callLater(3, self.node(1).hand_over)
        took_s, obstacle = self.stop_primary()
        self.assertIn(f"{self.names[1]} is stopping, too", obstacle)
        self.assertLess(took_s, 4)

    def test_replica_that_stays_is_awaited_and_named(self) -> None:
        """Neither has a place; the third replica has a full disk."""
        self.begin(replicas=3)
        self.injector.full(2, True)
        self.stall(60)
        self.node(1).leave()
        self.node(1).hand_over()
        self.assertIn(f"the disk of {self.names[2]} is full", self.stop_primary()[1])


class LostSuccessorTests(HindranceCase):
    """The successor falls silent, so its last hindrance may be over."""

    def test_partition_after_a_full_disk(self) -> None:
        """The log does not blame a disk that has room again."""
        self.begin()
        self.refuse_a_delta()
        self.injector.cut(0, 1)
        self.injector.full(1, False)
        obstacle = self.stop_primary()[1]
        self.assertIn(f"{self.names[1]} does not answer", obstacle)
        self.assertNotIn("disk", obstacle)

    def test_crash_during_a_stall(self) -> None:
        """The primary gives up at the crash, and does not blame the stall."""
        self.begin()
        self.stall(60)
        self.cluster.clock.callLater(3, self.injector.end, 1)
        took_s, obstacle = self.stop_primary()
        self.assertIn(f"{self.names[1]} does not answer", obstacle)
        self.assertLess(took_s, 4)
