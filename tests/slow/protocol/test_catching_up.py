"""R15: a replica serves only after it has caught up."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.names import NAMES, A, B, C, D
from tests.support.protocol.written import play_at_sites
from tests.support.resp.redis_case import RedisCase
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.core.names import parse_name
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.simulation.world.sites import Sites


class NewReplicaTests(SynchronousTestCase):
    """H15: a new replica answers with the data of the cluster."""

    def test_h15_an_empty_node_answers_with_the_clusters_data(self) -> None:
        """A replica that lost its disk, just started, does not say 404 for old keys."""
        simulation = Simulation(nodes=3)
        simulation.cluster.client().put(simulation.names[0], "k0", "old")
        simulation.cluster.advance(1)
        for name in simulation.names:
            index = simulation.names.index(name)
            simulation.injector.kill(index, False)
            simulation.injector.start(index)
            reader = simulation.cluster.client()
            self.assertEqual(reader.get(name, "k0"), "old")
            self.assertFalse(reader.stale)
            simulation.cluster.advance(3)

    def test_h15_a_promoted_proxy_answers_with_the_clusters_data(self) -> None:
        """A proxy that takes a dead replica's place forwards until it has caught up."""
        simulation = Simulation(nodes=4)
        simulation.cluster.client().put(simulation.names[0], "k0", "old")
        simulation.injector.kill(0)
        proxy = simulation.cluster.nodes[simulation.names[3]]
        for _ in range(600):
            reader = simulation.cluster.client()
            self.assertEqual(reader.get(simulation.names[3], "k0"), "old")
            self.assertFalse(reader.stale)
            simulation.cluster.advance(0.01)
        self.assertTrue(proxy.members.is_replica)

    def test_a_full_disk_does_not_undo_a_demotion(self) -> None:
        """A replica that was a proxy for a moment does not serve its old data."""
        simulation = Simulation(nodes=3, k=2)
        simulation.cluster.advance(2)
        simulation.injector.fill(0)
        simulation.cluster.advance(1)
        simulation.moves.move(2, 0)
        simulation.cluster.advance(0.02)
        simulation.injector.partition(0b001)
        simulation.cluster.advance(10)
        self.assertFalse(
            simulation.cluster.nodes[simulation.names[0]].replication.standing.serves
        )

    def test_h15_an_added_node_answers_with_the_clusters_data(self) -> None:
        """A node that was just added, and knows nothing yet, answers for old keys."""
        simulation = Simulation(nodes=3)
        client = simulation.cluster.client()
        client.put(simulation.names[0], "k0", "old")
        simulation.injector.kill(1)
        fresh = parse_name("10.0.0.99:8080")
        simulation.cluster.start_alone(fresh)
        adding = simulation.cluster.nodes[simulation.names[0]].update_view("add", fresh)
        simulation.cluster.wait(adding)
        self.assertTrue(simulation.cluster.nodes[fresh].members.is_replica)
        for reader in (simulation.cluster.client(), client):
            self.assertEqual(reader.get(fresh, "k0"), "old")
            self.assertFalse(reader.stale)

    def test_h15_who_reaches_nobody_says_so(self) -> None:
        """An empty node that is cut off answers, and flags what it does not know."""
        simulation = Simulation(nodes=3)
        simulation.cluster.client().put(simulation.names[0], "k0", "old")
        simulation.injector.kill(2, False)
        simulation.injector.partition(0b100)
        simulation.injector.start(2)
        reader = simulation.cluster.client()
        self.assertIsNone(reader.get(simulation.names[2], "k0"))
        self.assertTrue(reader.stale)
        simulation.end_faults()
        self.assertEqual(reader.get(simulation.names[2], "k0"), "old")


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
        node.replication.standing.begin_catch_up()
        cluster.advance(0.31)
        node.replication.standing.delta_applied(C, Standing.LAGGING, node.runtime.now())
        node.members.skip(B)
        node.replication.replica_set.of(C).standing = Standing.LAGGING
        node.replication.standing.update_role()
        self.assertIsNot(node.replication.standing.level, Standing.SERVING)


class FarCatchUpTests(SynchronousTestCase):
    """A catch-up waits for replicas that are far away."""

    def test_a_site_loses_its_disks(self) -> None:
        """Two empty replicas do not serve before the far one has answered."""
        history = (
            "put node=n0; advance milliseconds=1000; replace node=n0; "
            "replace node=n1; advance milliseconds=2000"
        )
        play_at_sites(history, Sites("aab", 300), k=3)
        play_at_sites(history, Sites("aab", 300, named=False), k=3)


class CatchUpTests(ClusterCase):
    """A catch-up ends only when the replica has what the replica set has."""

    def begin(self, k: int) -> None:
        """Start three nodes, and store a key."""
        self.injector = self.start(3, k=k).injector
        self.client().put(self.names[0], "key", "value")
        self.cluster.advance(2)

    def assert_wait_for_the_first(self, *nodes: int) -> None:
        """Check that nodes serve only when they reach the first one again."""
        standings = [self.node(at).replication.standing for at in nodes]
        self.assertFalse(
            self.cluster.advance(10, until=lambda: any(s.serves for s in standings))
        )
        self.injector.heal()
        self.cluster.advance(5)
        for at in nodes:
            self.assertTrue(self.node(at).replication.standing.serves)
            self.assertEqual(self.client().get(self.names[at], "key"), "value")

    def test_a_former_replica_stops_serving_at_once(self) -> None:
        """No peer can catch up with a node that was moved or removed."""
        for kind in "last", "remove":
            self.begin(k=2)
            node = self.node(0)
            self.patch(node, "beat", lambda: None)
            self.change_view(0, kind, node.me)
            self.assertIs(
                node.replication.messenger.header().standing, Standing.LAGGING, kind
            )

    def test_restart_after_a_move(self) -> None:
        """A new replica that restarts still waits for the former one (R16)."""
        self.begin(k=1)
        self.patch(
            self.node(1).replication.delta_receiver, "may_take", lambda *_: False
        )
        self.change_view(1, "last", self.names[0])
        self.cluster.advance(0.1)
        self.injector.partition(0b001)
        self.injector.restart(1)
        self.assert_wait_for_the_first(1)

    def test_k_is_raised_in_a_partition(self) -> None:
        """New replicas without data do not take each other for caught up."""
        self.begin(k=1)
        self.injector.partition(0b001)
        self.injector.k(2, 3)
        self.assert_wait_for_the_first(1, 2)

    def test_k_is_raised_at_a_former_stand_in(self) -> None:
        """A node that stores data as a stand-in still waits for the replica."""
        self.begin(k=1)
        self.injector.partition(0b001)
        self.cluster.advance(5)
        self.assertTrue(self.node(1).replica.holds_all)
        self.injector.k(1, 3)
        self.assert_wait_for_the_first(1, 2)

    def test_return_after_an_unnoticed_removal(self) -> None:
        """A node that hears of its removal only with its return catches up."""
        self.begin(k=3)
        node = self.node(2)
        held = self.patch(node.replication.delta_receiver, "may_take", lambda *_: False)
        deaf = self.patch(node.cluster.view_changes, "adopt", lambda *_: None)
        self.change_view(0, "remove", node.me)
        self.client().put(self.names[0], "key", "new")
        self.change_view(0, "add", node.me)
        deaf.restore()
        self.assertTrue(
            self.cluster.advance(5, until=lambda: not node.replication.standing.serves)
        )
        held.restore()
        self.assertTrue(
            self.cluster.advance(5, until=lambda: node.replication.standing.serves)
        )
        self.assertEqual(self.client().get(node.me, "key"), "new")


class DemotionTests(RedisCase):
    """A replica becomes a proxy while a command of its own client waits there."""

    def setUp(self) -> None:
        self.start(3, k=2, redis_local=True, id_keys=("id",))
        self.cluster.advance(1)
        self.line = self.connect(0)

    def increment_during_move(self) -> None:
        coalescer = self.node(0).requests.writing.coalescer
        held = self.patch(coalescer, "flush", lambda: None)
        self.line.send("INCR", "id")
        self.cluster.advance(0.05)
        self.change_view(0, "last", self.names[0])
        held.restore()
        coalescer.flush()
        taken = self.line.answer()
        self.assertIsInstance(taken, int)
        self.assertEqual(self.connect(1).ask("GET", "id"), str(taken).encode())

    def test_first_command(self) -> None:
        """
        A connection's first command has also waited for a pull.  A replica runs it,
        once.
        """
        self.increment_during_move()

    def test_later_command(self) -> None:
        """A later command was queued without being routed.  A replica runs it, once."""
        self.line.ask("GET", "id")
        self.increment_during_move()
