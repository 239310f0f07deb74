"""Machines split into groups and replicas move, while every step is checked."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from tests.support.simulation.excuses.excuse_case import ExcuseCase
from tests.support.simulation.seeds import some_seed_shows
from twisted_kvs.core.errors import NotServing
from twisted_kvs.core.messages.peer import Hello, PeerAnswer, Standing
from twisted_kvs.core.names import parse_name
from twisted_kvs.node import Node
from twisted_kvs.simulation.fault_kinds import Op
from twisted_kvs.simulation.histories import ORDINARY, SMALL
from twisted_kvs.simulation.notation import parse
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.simulation.world.placement import Placement


class SplitTests(ExcuseCase):
    """What a split does to a running cluster (G8)."""

    def test_a_rolling_split_is_a_partition_that_heals(self) -> None:
        """A session goes on at machines that have split, and only at those."""
        self.start(3)
        one, two, three = self.names
        client, left = self.client(), self.client()
        client.put(one, "spare", "of another group")
        self.simulation.group_splits.split_one(0, 2)
        left.put(two, "k0", "not split")
        client.put(one, "k0", "split")
        self.cluster.advance(5)
        self.assertEqual(self.cluster.versions(one), {"k0": "split"})
        self.assertEqual(self.cluster.versions(two)["k0"], "not split")
        self.assertRaises(NotServing, client.get, two, "k0")
        self.assertEqual((left.get(one, "k0"), left.stale), ("split", True))
        self.simulation.end_faults()
        self.assertEqual((left.get(three, "k0"), left.stale), ("split", False))
        self.assertEqual(self.cluster.versions(three), {"k0": "split"})

    def test_a_backup_from_before_two_splits(self) -> None:
        """A restored store is split at its start, and brings no deleted value back."""
        history: list[Op] = list(
            parse("batch node=n0; advance milliseconds=50; backup node=n0")
        )
        history += parse(
            "split_all node=n0 groups=2 gap_ms=0; delete_and_compact; "
            "split_all node=n1 groups=4 gap_ms=60"
        )
        simulation = Simulation(SMALL, nodes=3, keys=1)
        simulation.run([*history, *parse("restore node=n0")], brief=True)
        self.assertEqual(simulation.events["restored"], 1)
        self.assertEqual(simulation.cluster.versions(simulation.names[0]), {})

    def test_an_empty_disk_moves_no_replica(self) -> None:
        """
        The new node's ``VIEW`` is rotated for its group, but the earlier order stays.
        """
        seed = next(n for n in range(9) if Placement(n).slot_range(2).number)
        simulation = Simulation(seed=seed, nodes=3, k=1).run(
            parse("split_all node=n0 groups=2 gap_ms=0; replace node=n2")
        )
        for node in simulation.cluster.nodes.values():
            self.assertEqual(node.members.view.order, tuple(simulation.names))

    def test_a_foreign_write_after_a_missing_one(self) -> None:
        """A peer covers it, and never hears of what it came after."""
        history: list[Op] = list(
            parse("change_crdts_at_all; wipe node=n1; rotate at=n0 times=1")
        )
        history += parse(
            "replace node=n0; change_crdts_at_all; "
            "use_any_group client=1 node=n0 draw=647"
        )

        def has_a_gap(seed: int) -> bool:
            simulation = Simulation(ORDINARY, seed=seed, nodes=2, keys=1)
            for op in (*history, *parse("split_all node=n0 groups=2 gap_ms=0")):
                simulation.step(op)
            simulation.end_faults()
            known, foreign = (
                simulation.testbed.joined_vv(),
                simulation.cluster.placement.foreign(2),
            )
            simulation.oracle.demand_closed(known, foreign)
            try:
                simulation.oracle.demand_closed(known)
            except AssertionError:
                return True
            return False

        self.assertTrue(some_seed_shows(has_a_gap, 20))

    def test_a_foreign_key_is_noticed(self) -> None:
        """The checker fails a split that keeps the keys of other groups."""
        self.start(2)
        self.client().put(self.names[0], "spare", "v")
        self.cluster.disks[
            self.names[0]
        ].slot_range = self.cluster.placement.slot_range(2)
        with self.caught("groups", "foreign keys: ['spare']"):
            self.simulation.group_splits.split_one(0, 2)


class MoveTests(ExcuseCase):
    """Moves that follow each other within milliseconds (R16)."""

    def succeed_unheard(self, cluster: SimulatedCluster, successor: Node) -> None:
        """Move the only replica, and isolate it once it has answered the probe."""
        members = successor.members
        [former] = members.replicas()
        moving = successor.update_view("last", former)
        self.assertTrue(cluster.advance(1, until=lambda: members.is_replica))
        cluster.network.partition([former], sorted(members.view.members - {former}))
        cluster.wait(moving)

    def test_no_node_catches_up_with_a_former_replica(self) -> None:
        """A late delta of the replica before the last one lacks the latest writes."""
        cluster = SimulatedCluster(0, k=1)
        one, two, three = names = [parse_name(f"10.0.0.{n}:80") for n in (1, 2, 3)]
        cluster.start(names)
        cluster.client().put(one, "early", "v")
        successor = cluster.nodes[three]
        cluster.wait(successor.update_view("last", one))
        cluster.advance(1)
        cluster.network.cut(one, two)
        cluster.client().put(two, "late", "v")
        self.succeed_unheard(cluster, successor)
        self.assertTrue(cluster.wait(successor.replication.exchanges.start(one)))
        self.assertEqual(cluster.versions(three), {"early": "v"})
        # As at the end of a delta that the first node made while it served.
        successor.replication.standing.delta_applied(
            one, Standing.SERVING, successor.runtime.now()
        )
        self.assertFalse(successor.replication.standing.serves)
        cluster.network.heal()
        self.assertTrue(
            cluster.advance(5, until=lambda: successor.replication.standing.serves)
        )
        self.assertEqual(cluster.versions(three), {"early": "v", "late": "v"})

    def test_equal_hashes_from_before_a_move_confirm_nothing(self) -> None:
        """The successor still waits for the last writes of the former replica (R15)."""
        cluster = SimulatedCluster(0, k=1)
        # The answer of the third member would let the successor serve first.
        one, two, _ = names = [parse_name(f"10.0.0.{n}:80") for n in (1, 2, 3)]
        cluster.start(names)
        cluster.advance(2)
        successor = cluster.nodes[two]
        exchanges = successor.replication.exchanges
        cluster.wait(exchanges.start(one))
        # Hold back the answer to one Hello until after a write and the move.
        late: Deferred[PeerAnswer] = Deferred()
        holding = self.patch(
            successor.replication.messenger, "ask", lambda *_, **__: late
        )
        exchange = exchanges.start(one)
        holding.restore()
        hello = Hello(successor.replication.messenger.header())
        equal = cluster.nodes[one].replication.gossip.answer_hello(two, hello)
        self.assertIsNone(equal.vectors)
        cluster.client().put(one, "late", "v")
        self.succeed_unheard(cluster, successor)
        late.callback(equal)
        self.assertTrue(cluster.wait(exchange))
        self.assertFalse(
            cluster.advance(5, until=lambda: successor.replication.standing.serves)
        )
        cluster.network.heal()
        self.assertTrue(
            cluster.advance(5, until=lambda: successor.replication.standing.serves)
        )
        self.assertEqual(cluster.versions(two), {"late": "v"})

    def test_six_moves_in_a_row(self) -> None:
        """A former replica may still say that it serves."""
        for seed in range(3):
            simulation = Simulation(ORDINARY, seed=seed, nodes=3, k=1, keys=1)
            try:
                for op in parse(
                    "batch node=n0; rotate at=n0 times=6; advance milliseconds=50"
                ):
                    simulation.step(op)
            except Violation as violation:
                self.fail(violation)
            self.assertEqual(simulation.events["moved"], 6)

    def test_a_successor_that_does_not_hear_the_replica(self) -> None:
        """The successor does not begin to serve without data after 3 s."""
        self.start(3, k=1)
        one, two, _ = self.names
        client = self.client()
        client.put(one, "k0", "v")
        self.simulation.injector.cut_one_way(0, 1)
        self.simulation.moves.move(2, 0)
        self.cluster.advance(6)
        self.assertFalse(self.node(1).replication.standing.serves)
        self.simulation.end_faults()
        self.assertEqual((client.get(two, "k0"), client.stale), ("v", False))

    def test_a_former_replica_that_is_cut_off_with_a_proxy(self) -> None:
        """Promoted between rounds, it serves no old data."""
        cluster = SimulatedCluster(0, k=2)
        names = [parse_name(f"10.0.0.{n}:80") for n in (1, 2, 3, 4)]
        cluster.start(names)
        former = cluster.nodes[names[0]]
        cluster.wait(former.update_view("last", former.me))
        cluster.advance(1)
        cluster.network.partition([names[0], names[3]], names[1:3])
        # Without rounds, nothing settles its role before the exchange ends.
        self.patch(former, "beat", lambda: None)
        self.assertTrue(cluster.advance(5, until=lambda: former.members.is_replica))
        former.replication.standing.delta_applied(
            names[3], Standing.LAGGING, former.runtime.now()
        )
        self.assertIsNot(former.replication.standing.level, Standing.SERVING)

    def test_no_node_catches_up_with_an_earlier_delta(self) -> None:
        """A former replica may still be pulling when it returns."""
        cluster = SimulatedCluster(0, k=2)
        one, two, three = names = [parse_name(f"10.0.0.{n}:80") for n in (1, 2, 3)]
        cluster.start(names)
        cluster.wait(cluster.nodes[three].update_view("last", one))
        cluster.advance(1)
        former = cluster.nodes[one]
        cluster.disks[one].delay_s = (0.2, 0.2)
        cluster.client().put(three, "pulled", "v")
        former.replication.pulls.pull_soon(three)
        cluster.advance(1, until=lambda: not former.replica.idle)
        cluster.client().put(three, "later", "v")
        moving = cluster.nodes[three].update_view("last", two)
        self.assertTrue(cluster.advance(3, until=lambda: former.members.is_replica))
        # As at the end of a pull that the peer answered before it knew of the move.
        former.replication.standing.delta_applied(
            three, Standing.SERVING, former.runtime.now()
        )
        self.assertFalse(former.replication.standing.serves)
        self.assertTrue(
            cluster.advance(3, until=lambda: former.replication.standing.serves)
        )
        self.assertEqual(cluster.versions(one), {"later": "v", "pulled": "v"})
        cluster.wait(moving)
