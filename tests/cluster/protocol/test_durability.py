"""R6, R17: disks that are slow, full or damaged."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.names import NAMES, A, B, C, D
from twisted_kvs.core.causality import make_actor
from twisted_kvs.core.errors import Overloaded, SlowDisk
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.web.answers import Answers


class DiskTests(SynchronousTestCase):
    """Disks that are slow or full."""

    def test_write_that_finds_the_disk_full_is_handed_on(self) -> None:
        """The first write for which there is no room is taken by another replica."""
        cluster = SimulatedCluster(2, k=3)
        cluster.start([A, B, C])
        cluster.advance(3)
        cluster.disks[A].full = True
        put = Answers(cluster.nodes[A]).put("k", b"1", EMPTY_PAYLOAD)
        self.assertEqual(cluster.wait(put).status, 201)
        self.assertEqual(cluster.client().get(B, "k"), 1)

    def test_two_actors_in_one_commit(self) -> None:
        """A write waits for its own copy, also if a later one has got its copy."""
        cluster = SimulatedCluster(2, k=2)
        cluster.start([A, B])
        cluster.advance(3)
        node, missing = cluster.nodes[A], Payload({make_actor(C, 1): 1}, 0)
        answers = Answers(node)
        # B gets a gap in the writes of the second actor, and cannot fill it.
        self.patch(
            cluster.nodes[B].replication.delta_receiver, "may_take", lambda *_: False
        )
        lost = self.patch(node.replication.pushes, "push", lambda _: None)
        cluster.wait(answers.put("gap", b"1", missing))
        lost.restore()
        cluster.disks[A].delay_s = 0.2, 0.2
        answers.put("earlier", b"1", EMPTY_PAYLOAD)
        put = answers.put("second actor", b"1", missing)
        cluster.advance(0.15)
        answers.put("first actor", b"1", EMPTY_PAYLOAD)
        cluster.advance(0.28)
        self.assertTrue(cluster.disks[B].versions("first actor"))
        self.assertNoResult(put)
        self.assertEqual(cluster.wait(put).status, 201)

    def test_slow_disk_keeps_no_client_waiting(self) -> None:
        """A write that the disk does not take in time is answered within a second."""
        cluster = SimulatedCluster(2, k=3, disk_s=(2.0, 2.1))
        cluster.start(NAMES)
        cluster.advance(10)
        for name in (A, D):
            put = Answers(cluster.nodes[name]).put("k", b"1", EMPTY_PAYLOAD)
            with self.assertRaises(SlowDisk):
                cluster.wait(put, limit_s=0.99)
        with self.assertRaises(Overloaded):
            cluster.wait(cluster.nodes[A].update_view("remove", D), limit_s=0.99)
        cluster.advance(10)
        self.assertTrue(cluster.converged())

    def test_a_write_does_not_time_out_with_an_older_one(self) -> None:
        """Each write of a commit waits as long as the first one did."""
        cluster = SimulatedCluster(2, disk_s=(1.4, 1.4))
        cluster.start([A])
        cluster.advance(10)
        node = cluster.nodes[A]
        Answers(node).put("a", b"1", EMPTY_PAYLOAD).addErrback(lambda _: None)
        cluster.advance(0.2)
        first = Answers(node).put("b", b"1", EMPTY_PAYLOAD)
        cluster.advance(0.85)
        last = Answers(node).put("c", b"1", EMPTY_PAYLOAD)
        with self.assertRaises(SlowDisk):
            cluster.wait(first, limit_s=0.1)
        cluster.advance(0.4)
        self.assertNoResult(last)
        with self.assertRaises(SlowDisk):
            cluster.wait(last, limit_s=0.6)

    def test_a_write_may_time_out_while_another_is_told_so(self) -> None:
        """To answer takes time, in which the next write of the commit becomes due."""
        cluster = SimulatedCluster(2, disk_s=(2.0, 2.0))
        cluster.start([A])
        cluster.advance(10)
        node, clock = cluster.nodes[A], cluster.clock
        Answers(node).put("a", b"1", EMPTY_PAYLOAD).addErrback(lambda _: None)
        cluster.advance(0.2)

        def take_time(_: object) -> None:
            clock.rightNow += 0.001

        Answers(node).put("b", b"1", EMPTY_PAYLOAD).addErrback(take_time)
        clock.rightNow += 0.0001
        last = Answers(node).put("c", b"1", EMPTY_PAYLOAD)
        with self.assertRaises(SlowDisk):
            cluster.wait(last, limit_s=1.0)


class TakenBackTests(SynchronousTestCase):
    """What was applied and found no room on the disk has not happened (R6)."""

    def test_a_view_change_without_room_lets_no_replica_serve(self) -> None:
        """A node that was alone only for a moment does not go on serving."""
        cluster = SimulatedCluster(7, disk_s=(0.05, 0.06))
        cluster.start([A, B])
        cluster.advance(1)
        cluster.kill(A)
        cluster.kill(B)
        cluster.start([B], view=[A, B])
        cluster.advance(1)
        node = cluster.nodes[B]
        self.assertIs(node.replication.standing.level, Standing.PROVISIONAL)
        cluster.disks[B].full = True
        refused = node.update_view("remove", A).addErrback(lambda _: None)
        cluster.wait(refused)
        self.assertEqual(node.members.view.order, (A, B))
        cluster.advance(1)
        self.assertIs(node.replication.standing.level, Standing.PROVISIONAL)
