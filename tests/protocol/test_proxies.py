"""R13: the writes of a proxy."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.core.replica_case import ReplicaCase
from tests.protocol.names import A, B
from twisted_kvs.core.causality import Actor
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.cluster import SimulatedCluster


class ProxyTests(ReplicaCase):
    """H9: a proxy's writes under another's dots."""

    def test_h09_a_proxys_write_keeps_its_dot(self) -> None:
        """Handed over late and twice, an old write beats no newer one, and is one."""
        r, p = self.station(1), self.station(2, holds_all=False)
        old = p.put(value=b"old", at=10)
        new = r.put(value=b"new", at=20)
        delta = p.delta(r.replica.durable.vv)
        r.take(delta)
        r.take(delta)
        r.commit()
        self.assertEqual(r.value(), b"new")
        dots = {v.dot for v in r.storage.versions("k")}
        self.assertEqual(dots, {old.version.dot, new.version.dot})
        self.assertEqual(r.vv, {p.actor: 1, r.actor: 1})

    def test_h09_a_write_with_a_new_dot_would_win(self) -> None:
        """The naive rule: handed off as the replica's own, the old write dominates."""
        (r,) = self.stations(1)
        r.put(value=b"new", at=20)
        r.put(value=b"old", at=10)
        self.assertEqual(r.value(), b"old")

    def test_h09_a_cut_off_proxy_hands_over_what_it_took(self) -> None:
        """The writes of a proxy that was cut off compete by their own timestamps."""
        simulation = Simulation(nodes=3, k=2)
        one, _, proxy = simulation.names
        simulation.injector.partition(0b100)
        simulation.cluster.advance(1)
        client = simulation.cluster.client()
        client.put(proxy, "k0", "old")
        client.put(proxy, "k1", "only")
        self.assertTrue(client.stale)
        simulation.cluster.advance(0.1)
        simulation.cluster.client().put(one, "k0", "new")
        simulation.end_faults()
        for name in simulation.names:
            reader = simulation.cluster.client()
            self.assertEqual(
                [reader.get(name, "k0"), reader.get(name, "k1")], ["new", "only"]
            )
        self.assertEqual(len(simulation.oracle.writes), 3)


class DroppedWriteTests(SynchronousTestCase):
    """Writes that a proxy has dropped, and that the replicas have lost since."""

    def test_a_replica_does_not_wait_for_them_forever(self) -> None:
        """With K=1 it would mark its answers as stale for good."""
        cluster = SimulatedCluster(1, k=1)
        cluster.start([A, B])
        cluster.advance(3)
        standing, wanted = (
            cluster.nodes[A].replication.standing,
            {Actor(f"{B}#{1:016x}"): 2},
        )
        standing.begin_catch_up()
        standing._must_cover[B] = wanted
        cluster.advance(3)
        self.assertFalse(standing.serves)
        standing.heard_dropped(B, wanted)
        cluster.advance(3)
        self.assertTrue(standing.serves)


class StandInTests(SynchronousTestCase):
    """A proxy that is cut off from all replicas."""

    def test_a_proxy_again_at_once(self) -> None:
        """
        A stand-in that has only its own writes need not go on pulling after the heal.
        """
        simulation = Simulation(nodes=4, k=3)
        cluster, proxy = simulation.cluster, simulation.names[3]
        simulation.injector.partition(0b1000)
        cluster.advance(8)
        cluster.client().put(proxy, "k0", "own")
        self.assertTrue(cluster.nodes[proxy].replica.holds_all)
        simulation.injector.heal()
        cluster.advance(5)
        self.assertFalse(cluster.nodes[proxy].replica.holds_all)
