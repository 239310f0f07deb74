"""Faults that were found by review or search, each as the history that showed it."""

from __future__ import annotations

from random import Random
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed
from twisted.logger import ILogObserver, LogEvent, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from tests.simulation.cluster_case import ClusterCase
from tests.simulation.seeds import some_seed_shows
from twisted_kvs.core.causality import Actor, Name
from twisted_kvs.core.errors import Overloaded, SlowDisk
from twisted_kvs.core.messages.forwards import Forward
from twisted_kvs.core.messages.peer import Exchange, Hello, Refused, Standing
from twisted_kvs.core.messages.requests import Operation, RequestOptions, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.executed import forwarding_id
from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation.fault_kinds import Op
from twisted_kvs.simulation.histories import SETTINGS
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.storage.memory import MemoryStorage
from twisted_kvs.web.answers import Answers

NAMES = [Name(f"127.0.0.1:{port}") for port in range(8080, 8084)]
A, B, C, D = NAMES


class FoldingTests(SynchronousTestCase):
    """A delta in parts, after it became valid."""

    def test_store_in_memory_folds_any_number_of_slices(self) -> None:
        """A node without a disk takes a delta of many slices and stays alive."""
        settings = Settings(fold_versions=1, delta_part_versions_max=50)
        cluster = SimulatedCluster(1, k=2, settings=settings)
        disks: dict[Name, Any] = cluster.disks
        # Its commits are durable at once, unlike those of a disk.
        disks[B] = MemoryStorage()
        cluster.start([A], view=[A, B])
        cluster.advance(1)
        for number in range(400):
            Answers(cluster.nodes[A]).put(f"k{number}", b"1", EMPTY_PAYLOAD)
        cluster.advance(1)
        cluster.start([B], view=[A, B])
        cluster.advance(3)
        self.assertEqual(disks[B].result.unfolded, 0)
        self.assertEqual(disks[B].count(), 400)


class ServingTests(SynchronousTestCase):
    """When a node may serve, and answer without a flag (R15)."""

    def test_a_removed_node_is_not_enough_to_serve(self) -> None:
        """A lagging node that reaches only a removed one goes on to flag answers."""
        cluster = SimulatedCluster(3, k=4)
        cluster.start(NAMES)
        cluster.advance(3)
        cluster.network.partition([D], [A, B, C])
        cluster.advance(4)
        cluster.wait(cluster.nodes[A].update_view("remove", D))
        cluster.client().put(D, "own", "written after its removal")
        cluster.kill(C)
        cluster.client().put(A, "k", "new")
        cluster.network.heal()
        cluster.network.partition([A, B], [C, D])
        cluster.start([C], view=NAMES)
        cluster.advance(5)
        client = cluster.client()
        self.assertIsNone(client.get(C, "k"))
        self.assertTrue(client.stale)

    def test_second_promotion_lags_again(self) -> None:
        """A node that was demoted and is cut off later flags what it answers."""
        cluster = SimulatedCluster(1, k=3)
        cluster.start([A, B, C])
        cluster.advance(3)
        cluster.kill(A)
        cluster.k = 2
        cluster.start([A], view=[A, B, C])
        cluster.advance(3)
        self.assertFalse(cluster.nodes[C].members.is_replica)
        cluster.network.partition([A, B], [C])
        cluster.client().put(A, "k", "new")
        cluster.advance(8)
        client = cluster.client()
        self.assertIsNone(client.get(C, "k"))
        self.assertTrue(client.stale)

    def test_one_lost_request_lets_no_replica_serve(self) -> None:
        """A lagging node that knows of one that serves waits for it all the same."""
        cluster = SimulatedCluster(1, k=3)
        cluster.start([A, B, C])
        cluster.advance(3)
        node = cluster.nodes[A]
        cluster.network.partition([A], [B, C])
        node.standing.lag()
        cluster.advance(0.31)
        node.standing.completed(C, Standing.LAGGING)
        node.members.skip(B)
        node.replica_set.of(C).standing = Standing.LAGGING
        node.standing.settle()
        self.assertIsNot(node.standing.level, Standing.SERVING)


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


class SeedJoinTests(SynchronousTestCase):
    """A node that was added and does not know it yet."""

    def test_node_without_a_view_takes_no_requests_of_members(self) -> None:
        """A write goes to no node that lacks the view: it could be removed."""
        cluster = SimulatedCluster(1)
        cluster.start_alone(C)
        forward = Forward(
            operation=Operation.PUT,
            writes=(Write("k", b"1"),),
            vector={},
            lamport=0,
            upto={},
            budget_ms=400,
        )
        answer = cluster.wait(cluster.nodes[C].answer_peer(A, 7, forward))
        self.assertIsInstance(answer, Refused)
        self.assertIsNone(cluster.client().get(C, "k"))

    def test_two_additions_at_once_tell_different_numbers(self) -> None:
        """Two nodes that are added at different members get different numbers."""
        cluster = SimulatedCluster(1, k=3)
        cluster.start([A, B])
        cluster.advance(3)
        adding = []
        for at, name in ((A, D), (B, C)):
            cluster.start_alone(name)
            adding.append(cluster.nodes[at].update_view("add", name))
        cluster.advance(1)
        numbers = [self.successResultOf(added).number for added in adding]
        self.assertEqual(numbers, [3, 2])


class NameTests(SynchronousTestCase):
    """Two processes that use one name."""

    def test_two_processes_under_one_name_do_not_fill_the_log(self) -> None:
        """A peer that seems to restart with every message is logged once."""
        told: list[str] = []

        @implementer(ILogObserver)
        def watch(event: LogEvent) -> None:
            told.append(formatEvent(event))

        cluster = SimulatedCluster(1, k=3)
        cluster.start([A, B])
        cluster.advance(3)
        globalLogPublisher.addObserver(watch)
        self.addCleanup(globalLogPublisher.removeObserver, watch)
        node, hello = cluster.nodes[A], Hello(cluster.nodes[B].messenger.header())
        for boot_id in [1, 2] * 50:
            cluster.wait(node.answer_peer(B, boot_id, hello))
            cluster.wait(node.answer_peer(A, boot_id, hello))
        anew = [line for line in told if "has restarted" in line]
        ours = [line for line in told if "uses the name of this node" in line]
        self.assertEqual((len(anew), len(ours)), (1, 1))


class TakenBackTests(SynchronousTestCase):
    """What was applied and found no room on the disk has not happened (R6)."""

    def test_a_view_change_without_room_lets_no_replica_serve(self) -> None:
        """Found by `kvs simulate`: alone for a moment, a node served for good."""
        cluster = SimulatedCluster(7, disk_s=(0.05, 0.06))
        cluster.start([A, B])
        cluster.advance(1)
        cluster.kill(A)
        cluster.kill(B)
        cluster.start([B], view=[A, B])
        cluster.advance(1)
        node = cluster.nodes[B]
        self.assertIs(node.standing.level, Standing.PROVISIONAL)
        cluster.disks[B].full = True
        refused = node.update_view("remove", A).addErrback(lambda _: None)
        cluster.wait(refused)
        self.assertEqual(node.members.view.order, (A, B))
        cluster.advance(1)
        self.assertIs(node.standing.level, Standing.PROVISIONAL)


class LostDotTests(SynchronousTestCase):
    """Writes that no node has are not waited for again for a while (H12)."""

    def test_what_has_come_since_holds_up_nothing_after_it(self) -> None:
        """Found by `kvs simulate`: a write after one that had come was not fetched."""
        cluster = SimulatedCluster(6)
        cluster.start([A, B, C])
        cluster.advance(1)
        cluster.network.partition([A, B], [C])
        client = cluster.client()
        client.put(A, "k", "1")
        self.assertIsNone(client.get(C, "k"))
        self.assertTrue(client.stale)
        fetch, actor = cluster.nodes[C].fetch, cluster.nodes[A].replica.actor
        self.assertEqual(fetch.obtainable({actor: 1}), {})
        self.assertEqual(fetch.obtainable({actor: 2}), {})
        cluster.network.heal()
        cluster.advance(0.7)
        self.assertEqual(fetch.obtainable({actor: 2}), {actor: 2})


class BusyTests(SynchronousTestCase):
    """A node that receives a delta in parts takes no other one meanwhile."""

    def test_a_read_asks_a_busy_peer_again(self) -> None:
        """Found by `kvs simulate`: it was answered at once, and marked."""
        cluster = SimulatedCluster(6)
        cluster.start([A, B, C])
        cluster.advance(1)
        asked: list[Name] = []
        pulls = cluster.nodes[C].pulls
        ask = pulls.pull

        def busy_at_first(
            peer: Name, *, connect_s: float, large: bool = False
        ) -> Deferred[bool]:
            asked.append(peer)
            if len(asked) < 4:
                return succeed(False)
            return ask(peer, connect_s=connect_s, large=large)

        pulls.pull = busy_at_first  # type: ignore[method-assign] # the others are busy
        cluster.network.cut(B, C)
        cluster.nodes[B].pushes.push = lambda versions: None  # type: ignore[method-assign] # no peer gets it
        client = cluster.client()
        client.put(B, "k", "v")
        cluster.network.heal()
        self.assertEqual(client.get(C, "k"), "v")
        self.assertFalse(client.stale)
        self.assertGreaterEqual(len(asked), 4)


class LateWriteTests(SynchronousTestCase):
    """A write that its forwarder has given up is not made later."""

    def test_not_by_a_node_that_was_still_looking(self) -> None:
        """Found by review: the look took no time from the write's own."""
        cluster = SimulatedCluster(1, k=1)
        cluster.start([A, B, C])
        cluster.advance(3)
        cluster.network.cut(A, C)
        cluster.network.cut(C, A)
        cluster.kill(A)
        cluster.start([A], view=[A, B, C])
        client = cluster.client()
        old = Answers(cluster.nodes[B]).put("k", b'"old"', EMPTY_PAYLOAD)
        cluster.advance(0.05)
        process = cluster.process(cluster.nodes[A])
        assert process is not None
        cluster.pause(process)
        client._take(old)
        client.put(B, "k", "new")
        cluster.advance(1.5)
        cluster.resume(process)
        cluster.network.heal()
        cluster.advance(8)
        self.assertEqual({client.get(name, "k") for name in (A, B, C)}, {"new"})

    def test_a_write_is_refused_if_its_sender_gave_up_during_the_wait(self) -> None:
        """Found on a lossy link: the sender had written the value itself meanwhile."""
        cluster = SimulatedCluster(1, k=3)
        cluster.start(NAMES)
        cluster.advance(3)
        forward = Forward(
            operation=Operation.PUT,
            writes=(Write("k", b"1"),),
            options=RequestOptions(id=forwarding_id(1, 1), tried=(A,)),
            vector={},
            lamport=0,
            upto={},
            budget_ms=300,
        )
        gave_up = False
        answering = cluster.nodes[B].answer_peer(
            D, 1, forward, asker_left=lambda: gave_up
        )
        # It asks the replica that got the write before.
        self.assertNoResult(answering)
        gave_up = True
        self.assertIsInstance(cluster.wait(answering), Refused)
        self.assertIsNone(cluster.client().get(B, "k"))


class DroppedWriteTests(SynchronousTestCase):
    """Writes that a proxy has dropped, and that the replicas have lost since."""

    def test_a_replica_does_not_wait_for_them_forever(self) -> None:
        """Found by `kvs simulate`: with K=1 it flagged its answers for good."""
        cluster = SimulatedCluster(1, k=1)
        cluster.start([A, B])
        cluster.advance(3)
        standing, wanted = cluster.nodes[A].standing, {Actor(f"{B}#{1:016x}"): 2}
        standing.lag()
        standing._must_cover[B] = wanted
        cluster.advance(3)
        self.assertFalse(standing.serves)
        standing.heard_dropped(B, wanted)
        cluster.advance(3)
        self.assertTrue(standing.serves)


class ReportTests(SynchronousTestCase):
    """What a node remembers of the reports of others (R12)."""

    def test_a_report_that_meets_a_drop_of_all_data(self) -> None:
        """Found by `kvs simulate`: it was kept, and too much counted as stable."""
        cluster = SimulatedCluster(1, k=2)
        cluster.start([A, B])
        cluster.advance(3)
        cluster.wait(Answers(cluster.nodes[A]).put("k", b"1", EMPTY_PAYLOAD))
        cluster.advance(1)
        replica_set, vectors = (
            cluster.nodes[B].replica_set,
            cluster.nodes[A].messenger.vectors(B),
        )
        self.assertIsNotNone(replica_set.of(A).report)
        # The old data is on disk until the next commit.
        replica_set.replica.forget_all(Random(1))
        replica_set.forget_reports()
        replica_set.learn_report(A, vectors)
        self.assertIsNone(replica_set.of(A).report)


class RepeatedRequestTests(SynchronousTestCase):
    """The ids of requests travel with their writes (R22)."""

    def test_a_request_is_not_executed_a_third_time(self) -> None:
        """Found by `kvs simulate`: a delta did not name the second execution."""
        simulation = Simulation(
            SETTINGS["small limits"], seed=5000377, nodes=4, k=2, keys=2
        )
        simulation.run(
            [
                ("read_own_write", 0, 0, 0),
                ("reconnect_and_read", 3, 0),
                ("concurrent_requests", 2, 0, 0),
                ("repeat", 0, 2),
                ("give_up_on_both_sides", 2, 3),
                ("repeat", 1, 0),
                ("put_with_ttl", 0, 2, 1, 1),
                ("write_at_same_time", 0, 1, 1),
                ("give_up_on_both_sides", 0, 1),
                ("batch", 0, 1, 0),
                ("repeat", 1, 3),
            ]
        )
        self.assertGreater(simulation.events["write repeated"], 0)


class RemovalTests(ClusterCase):
    """Compaction waits for the last writes of a removed node (R12)."""

    def test_a_confirmation_with_other_cuts(self) -> None:
        """Found by `kvs simulate`: its view counted, although its VV did not."""
        self.start(3, k=2).injector.partition(0b100)
        self.simulation.injector.view(0, 2)
        self.cluster.advance(1)
        node, removed = self.node(0), self.names[2]
        node.lost_writes.learn(self.names[1], {Actor(f"{A}#0123456789abcdef"): 0})
        self.cluster.advance(0.1)
        vectors = replace(
            self.node(2).messenger.vectors(node.me),
            view=dict(node.members.view.entries),
        )
        request = Exchange(
            header=self.node(2).messenger.header(), vectors=vectors, delta=None
        )
        node.answer_peer(removed, self.node(2).runtime.boot_id, request)
        self.assertEqual(node.members.unaware(), [removed])


class OvertakenHeaderTests(SynchronousTestCase):
    """Each message says which place its sender has in the queue (R23)."""

    def test_one_replica_decides_in_a_new_cluster(self) -> None:
        """Found by seed 152: a late answer said that the first one had no place."""
        simulation = Simulation(
            SETTINGS["small limits"], seed=152, nodes=5, k=3, keys=1
        )
        nodes = simulation.cluster.nodes.values()
        self.assertEqual(sum(node.primary_order.is_first() for node in nodes), 1)

    def test_only_proxies_know_of_a_cut(self) -> None:
        """Found by seed 610879: the check began before the replica had heard of it."""
        history: list[Op] = [
            ("put_with_ttl", 0, 2, 0, 1),
            ("put_with_ttl", 0, 0, 1, 1),
            ("end_noise",),
        ]
        history += [
            ("twin", 4, False),
            ("read_in_one_turn", 0, 3, 2),
            ("cut_one_way", 2, 1),
        ]
        history += [("advance", 200), ("pause", 0, 40), ("suspend_vm", 2, 0)]
        history += [("batch", 1, 2, 0), ("rewind", 4, 60), ("duplicate", 10)]
        history += [("advance", 200), ("watch", 1, 3, True), ("fill", 1)]
        history += [("overwrite_crdt", 4, 1), ("delete", 0, 3, 1)]

        def returns(seed: int) -> int:
            simulation = Simulation(
                SETTINGS["small limits"], seed=seed, nodes=4, k=1, keys=3
            )
            return simulation.run(history, ["full-disk"]).events["returned"]

        self.assertTrue(some_seed_shows(returns, 40))
