"""R13: the writes of a proxy."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.core.replica_case import ReplicaCase
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.simulation.simulation import Simulation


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


class DroppedWriteTests(ClusterCase):
    """Writes that a proxy has dropped, and that the replicas have lost since."""

    def test_a_replica_does_not_wait_for_them_forever(self) -> None:
        """With K=1 it would mark its answers as stale, although no node has more."""
        self.assert_serves_after_the_loss(has_a_write=True)

    def test_nor_does_an_empty_replica(self) -> None:
        """Its digest equals that of the proxy, which so never names what it dropped."""
        self.assert_serves_after_the_loss(has_a_write=False)

    def assert_serves_after_the_loss(self, *, has_a_write: bool) -> None:
        injector = self.start(3, k=1).injector
        proxy = self.node(2)
        injector.cut_off(2)
        self.client().put(proxy.me, "k", "v")

        # The replica restarts empty.  It hears of the write, but gets no delta.
        injector.kill(0, keep_disk=False)
        injector.start(0)
        replication = self.node(0).replication
        held = self.patch(replication.delta_receiver, "may_take", lambda *_: False)
        injector.heal()
        injector.cut_off(1)
        self.cluster.advance(2)
        self.assertTrue(proxy.replica.durable.vv)
        heard = replication.replica_set.of(proxy.me).vv
        self.assertEqual(heard, proxy.replica.durable.vv)

        # A stand-in takes the write, the proxy drops it, and the stand-in loses it.
        injector.heal()
        injector.cut_off(0)
        self.cluster.advance(self.cluster.settings.demotion_s + 10)
        self.assertEqual(proxy.replica.durable.dropped, heard)
        injector.kill(1, keep_disk=False)
        self.assertFalse(replication.standing.serves)

        if has_a_write:
            self.client().put(self.names[0], "other", "v")
        held.restore()
        injector.heal()
        self.cluster.advance(5)
        reader = self.client()
        self.assertIsNone(reader.get(self.names[0], "k"))
        self.assertFalse(reader.stale)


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
