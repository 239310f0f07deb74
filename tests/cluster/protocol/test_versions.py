"""R3, R4: a write replaces what it comes after, in any order of arrival."""

from __future__ import annotations

import itertools
from collections.abc import Iterable

from tests.support.core.replica_case import ReplicaCase
from tests.support.protocol.versions import A, B, C, shown, version
from twisted_kvs.core.causality import leq
from twisted_kvs.core.versions import Version, dominates, insert, maximal, rank
from twisted_kvs.simulation.simulation import Simulation


class ArrivalOrderTests(ReplicaCase):
    """H1: one version per key, decided pair by pair."""

    def test_h01_three_orders_three_winners(self) -> None:
        """Causal order, else timestamp, is no merge: the order of arrival decides."""
        a, b, c = version(A, 1, 30), version(B, 1, 10, {A: 1}), version(C, 1, 20)

        def beats(one: Version, other: Version) -> bool:
            if dominates(one, other) or dominates(other, one):
                return dominates(one, other)
            return rank(one) > rank(other)

        def pairwise(versions: Iterable[Version]) -> bytes | None:
            best: Version | None = None
            for one in versions:
                if best is None or beats(one, best):
                    best = one
            assert best is not None
            return best.value

        orders = list(itertools.permutations([a, b, c]))
        self.assertEqual({pairwise(o) for o in orders}, {b'"a1"', b'"b1"', b'"c1"'})
        self.assertEqual({shown(maximal(o)) for o in orders}, {b'"c1"'})

    def test_h01_replicas_agree_in_whatever_order_they_hear(self) -> None:
        """A value that was overwritten loses, even to one with an older stamp."""
        one, two, three = self.stations(3)
        first = three.put(value=b"a", at=30)
        one.put(value=b"b", at=10, payload=first.payload)
        two.put(value=b"c", at=20)
        self.assertEqual(self.converge(one, two, three), {b"c"})


class ClosedPastTests(ReplicaCase):
    """H7: pasts that name a write and not what that came after."""

    def test_h07_dominance_that_is_not_transitive_diverges(self) -> None:
        """With z over y, y over x, z not over x, the order of arrival decides."""
        x = version(A, 1, 30)
        y = version(B, 1, 20, {A: 1})
        z = version(C, 1, 10, {B: 1})
        ends = {
            shown(insert(insert(insert((), p), q), r))
            for p, q, r in itertools.permutations([x, y, z])
        }
        self.assertEqual(ends, {b'"a1"', b'"c1"'})
        closed = version(C, 1, 10, {A: 1, B: 1})
        for order in itertools.permutations([x, y, closed]):
            self.assertEqual(shown(maximal(order)), b'"c1"')

    def test_h07_the_clock_takes_in_payloads(self) -> None:
        """n0 overwrites on a client's word; its next write knows what that knew."""
        n0, n1 = self.stations(2)
        x = n1.put(value=b"x", at=1000)
        n0.put(value=b"y", at=1, payload=x.payload)
        n0.put(value=b"z", at=2)
        self.assertEqual(self.converge(n0, n1), {b"z"})

    def test_h07_the_clock_takes_in_received_pasts(self) -> None:
        """n2 gets y and not the x that y came after; its writes follow both or none."""
        n0, n1, n2, n3 = self.stations(4)
        x = n0.put(value=b"x", at=1000)
        y = n1.put(value=b"y", at=1000, payload=x.payload)
        n2.push(y.version, lamport=1)
        n2.commit()
        w = n2.put("other", b"w")
        n3.put(value=b"z", at=1, payload=w.payload)
        self.assertEqual(self.converge(n0, n1, n2, n3), {b"y"})

    def test_h07_a_stage_brings_its_pasts_with_its_vector(self) -> None:
        """The same where y came in a delta in parts, before anything is folded."""
        n0, n1, n2, n3 = self.stations(4)
        x = n0.put(value=b"x", at=1000)
        y = n1.put(value=b"y", at=1000, payload=x.payload)
        stage = n2.stage(n1.delta(session=1), [y.version])
        n2.do(n2.replica.finish_stage, stage)
        w = n2.put("other", b"w")
        n3.put(value=b"z", at=1, payload=w.payload)
        n2.fold()
        self.assertEqual(self.converge(n0, n1, n2, n3), {b"y"})

    def test_h07_a_proxy_follows_clocks_not_vectors_alone(self) -> None:
        """A proxy hears a replica that has y and not x; its own write replaces none."""
        simulation = Simulation(nodes=4, seed=3)
        n0, n1, n2, n3 = simulation.names
        network, client = simulation.cluster.network, simulation.cluster.client()
        network.partition([n0], [n1, n2], [n3])
        client.put(n0, "k0", "x")
        client.put(n1, "k0", "y")
        simulation.cluster.advance(1)
        x, y = simulation.oracle.writes
        held = simulation.cluster.nodes[n2].replica.durable.vv
        self.assertEqual(held, {y[0]: 1})
        network.heal()
        network.partition([n0], [n1], [n2, n3])
        hearing = simulation.cluster.nodes[n3].replication.exchanges.start(n2)
        self.assertTrue(simulation.cluster.wait(hearing))
        network.partition([n2], [n3])
        simulation.injector.skew(3, -1000)
        simulation.cluster.advance(1.2)
        simulation.cluster.client().put(n3, "k0", "z")
        z = list(simulation.oracle.writes.values())[-1]
        self.assertEqual(z.actor.partition("#")[0], n3)
        heard = simulation.cluster.nodes[n3].replica.applied.clock
        self.assertTrue(leq({x[0]: 1, y[0]: 1}, heard))
        self.assertEqual(z.past, {})
        simulation.end_faults()
        # The clock of the proxy is slow.
        self.assertEqual(
            {simulation.cluster.client().get(n, "k0") for n in simulation.names}, {"y"}
        )


class UnseenTests(ReplicaCase):
    """H21: a write that replaces what its node has only heard of."""

    def test_h21_what_has_not_arrived_is_kept(self) -> None:
        """A write of another key arrives before the value that it came after."""
        a, b, c = self.stations(3)
        red = a.put(value=b"red", at=5)
        c.push(b.put("other", payload=red.payload).version)
        c.commit()
        self.assertIsNone(c.value())
        blue = c.put(value=b"blue", at=9)
        self.assertFalse(leq(red.version.upto, blue.version.past))
        self.assertEqual(self.converge(a, b, c), {b"blue"})
        kept = {version.value for version in a.replica.antichains.durable("k")}
        self.assertEqual(kept, {b"red", b"blue"})
