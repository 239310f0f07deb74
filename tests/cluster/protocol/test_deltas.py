"""R7: a pull is one atomic delta."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, ensureDeferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from tests.support.core.replica_case import ReplicaCase
from tests.support.eviction.capped import VALUE, CappedCase
from tests.support.protocol import names
from tests.support.protocol.versions import A, B, version
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Actor, Name, VersionVector
from twisted_kvs.core.messages.peer import Delta, Standing
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.settings import Settings
from twisted_kvs.core.versions import Version, dominates, maximal
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.cluster import Client, SimulatedCluster
from twisted_kvs.storage.sqlite.in_memory.store import MemoryStorage
from twisted_kvs.web.answers import Answers


class PartTests(ReplicaCase):
    """H2: a delta in parts, each of which claims something."""

    def settings(self) -> Settings:
        """Let every version travel alone."""
        return Settings(delta_part_versions_max=1)

    def test_h02_a_part_claims_nothing(self) -> None:
        """After some parts a node still says that it lacks what it lacks."""
        a, b = self.stations(2)
        first = a.put("k0").version
        second = a.put("k1", b"old")
        third = a.put("k1", b"new")
        for parts in ([first], [third.version]):
            stage = b.stage(a.delta(session=1), parts)
            read = b.read("k1", second.payload)
            self.assertEqual((read.fresh, read.version, b.vv), (False, None, {}))
            b.do(b.replica.staging.drop, stage)
            b.commit()
        naive = Delta(
            base={},
            claim={a.actor: 2},
            lamport=0,
            standing=Standing.SERVING,
            versions=[first],
        )
        c = self.station(3)
        c.replica.apply_delta(naive)
        while (commit := c.replica.take_commit()) is not None:
            c.storage.commit(commit)
            c.storage.flush()
            c.replica.committed(commit)
        read = c.replica.read("k1", second.payload)
        self.assertEqual((read.fresh, read.version), (True, None))

    def test_h02_a_transfer_that_breaks_off_shows_nothing_of_itself(self) -> None:
        """Cut in the middle of a delta, a node flags its answers; later it has all."""
        simulation = Simulation(nodes=2, k=2, settings=self.settings())
        one, two = simulation.names
        simulation.cluster.network.cut(one, two)
        writer = simulation.cluster.client()
        for key, value in (("k0", "a"), ("k1", "old"), ("k1", "new"), ("k2", "b")):
            writer.put(one, key, value)
        simulation.injector.heal()
        receiver = simulation.cluster.nodes[two].replication.delta_receiver
        for _ in range(9000):
            simulation.cluster.advance(0.001)
            if receiver.received:
                break
        self.assertEqual((receiver.receiving_from, receiver.received), (one, 1))
        simulation.cluster.network.cut(one, two)
        self.assertIsNone(writer.get(two, "k1"))
        self.assertTrue(writer.stale)
        simulation.end_faults()
        self.assertEqual(writer.get(two, "k1"), "new")
        self.assertFalse(writer.stale)

    def test_h02_no_order_of_parts_helps(self) -> None:
        """A node that keeps live versions only may claim nothing before all is sent."""
        a2 = version(A, 2, 2, {A: 1, B: 1}, key="k2")
        b2 = version(B, 2, 2, {A: 1, B: 1}, key="k1")
        crossed = [version(A, 1, 1, key="k1"), version(B, 1, 1, key="k2"), a2, b2]
        straight = [version(A, 1, 1, key="k2"), version(B, 1, 1, key="k1"), a2, b2]

        def honest(history: list[Version], sent: list[Version]) -> VersionVector:
            claim: dict[Actor, int] = {}
            for actor in (A, B):
                own = sorted((v.counter, v) for v in history if v.actor == actor)
                for counter, one in own:
                    if one not in sent and not any(
                        dominates(y, one) and y.key == one.key for y in sent
                    ):
                        break
                    claim[actor] = counter
            return claim

        for history in (crossed, straight):
            for key, left in (("k1", b2), ("k2", a2)):
                siblings = maximal(v for v in history if v.key == key)
                self.assertEqual(siblings, (left,))
            self.assertEqual(honest(history, [a2, b2]), {A: 2, B: 2})
        for sent in (a2, b2):
            claims = honest(crossed, [sent]), honest(straight, [sent])
            both = {x: min(n, claims[1].get(x, 0)) for x, n in claims[0].items()}
            self.assertEqual([n for n in both.values() if n], [])


class DeltaTests(ReplicaCase):
    """H5: a delta that was computed for a node that had more."""

    def test_h05_a_delta_for_lost_data_leaves_no_hole(self) -> None:
        """The asker restarts empty; the delta for what it had is thrown away."""
        a, b = self.stations(2)
        a.put("k0")
        b.pull(a)
        a.put("k1")
        delta = a.delta(b.replica.durable.vv)
        again = b.restart(9, disk=False)
        self.assertIsNone(again.replica.apply_delta(delta))
        again.pull(a)
        self.assertEqual([again.value("k0"), again.value("k1")], [b'"v"'] * 2)

    def test_h05_a_delta_in_parts_for_lost_data_leaves_no_hole(self) -> None:
        """The same in parts: what counts is what the node has at the last of them."""
        a, b = self.stations(2)
        first = a.put("k0")
        late = a.put("k1").version
        stage = b.stage(a.delta(first.payload.vector, session=1), [late])
        self.assertIsNone(b.do(b.replica.finish_stage, stage))
        b.pull(a)
        self.assertEqual([b.value("k0"), b.value("k1")], [b'"v"'] * 2)

    def test_h05_a_delta_without_its_base_is_a_hole_for_ever(self) -> None:
        """The naive rule: VV skips missing writes, and no node asks for them again."""
        a, b = self.stations(2)
        first = a.put("k0")
        a.put("k1")
        delta = a.delta(first.payload.vector)
        naive = Delta(
            base={},
            claim=delta.claim,
            lamport=0,
            standing=Standing.SERVING,
            versions=delta.versions,
        )
        b.replica.apply_delta(naive)
        self.assertEqual(a.delta(b.vv).versions, [])
        self.assertEqual(b.replica.antichains.applied("k0"), ())

    def test_h05_a_late_delta_reaches_a_node_that_lost_its_disk(self) -> None:
        """On the network: a delta that was under way arrives after the restart."""
        simulation = Simulation(nodes=2, k=2)
        one, two = simulation.names
        client = simulation.cluster.client()
        client.put(one, "k0", "a")
        simulation.cluster.advance(1)
        simulation.cluster.network.cut(one, two)
        client.put(one, "k1", "b")
        late = self.late_delta(simulation)
        self.assertEqual(len(late.versions), 1)
        self.deliver(simulation, late)
        simulation.end_faults()
        self.assertEqual([client.get(two, "k0"), client.get(two, "k1")], ["a", "b"])

    def test_h05_a_late_delta_of_a_proxy_has_a_base_too(self) -> None:
        """A proxy's second write does not hide its first from a node that lost that."""
        simulation, client = self.proxy_that_wrote()
        two = simulation.names[1]
        simulation.cluster.network.cut(*simulation.names)
        simulation.cluster.advance(1)
        client.put(two, "k1", "b")
        self.assertFalse(simulation.cluster.nodes[two].replica.holds_all)
        late = self.late_delta(simulation, sender=1)
        self.assertEqual(len(late.versions), 1)
        self.deliver(simulation, late, receiver=0)
        simulation.end_faults()
        self.assertEqual([client.get(two, "k0"), client.get(two, "k1")], ["a", "b"])

    def test_h05_a_late_empty_delta_of_a_proxy_has_a_base_too(self) -> None:
        """A proxy has nothing new for a replica, which then loses everything."""
        simulation, client = self.proxy_that_wrote()
        late = self.late_delta(simulation, sender=1)
        self.assertEqual(late.versions, [])
        simulation.cluster.network.cut(*simulation.names)
        self.deliver(simulation, late, receiver=0)
        simulation.end_faults()
        self.assertEqual(client.get(simulation.names[0], "k0"), "a")

    def proxy_that_wrote(self) -> tuple[Simulation, Client]:
        """Let a cut-off proxy write k0, and the replica pull it."""
        simulation = Simulation(nodes=2, k=1)
        simulation.cluster.network.cut(*simulation.names)
        simulation.cluster.advance(1)
        client = simulation.cluster.client()
        client.put(simulation.names[1], "k0", "a")
        self.assertTrue(client.stale)
        simulation.injector.heal()
        simulation.cluster.advance(6)
        self.assertFalse(
            simulation.cluster.nodes[simulation.names[1]].members.is_replica
        )
        self.assertEqual(client.get(simulation.names[0], "k0"), "a")
        return simulation, client

    def late_delta(self, simulation: Simulation, *, sender: int = 0) -> Delta:
        """Make what one of two nodes would send the other now."""
        source, target = simulation.names[sender], simulation.names[1 - sender]
        had = simulation.cluster.nodes[target].replica.durable.vv
        delta = simulation.cluster.nodes[source].replication.delta_sender.make(
            target, had, one_part=True
        )
        assert delta is not None
        self.assertNotEqual(dict(had), {})
        return delta

    def deliver(
        self, simulation: Simulation, delta: Delta, *, receiver: int = 1
    ) -> None:
        """Let a node lose its disk, restart, and then get this."""
        simulation.injector.kill(receiver, False)
        simulation.injector.start(receiver)
        node = simulation.cluster.nodes[simulation.names[receiver]]
        peer = simulation.names[1 - receiver]
        taking = ensureDeferred(node.replication.delta_receiver.take(peer, delta, None))
        self.assertFalse(simulation.cluster.wait(taking))


class FoldingTests(SynchronousTestCase):
    """A delta in parts, after it became valid."""

    def test_store_in_memory_folds_any_number_of_slices(self) -> None:
        """A node without a disk takes a delta of many slices and stays alive."""
        settings = Settings(fold_versions=1, delta_part_versions_max=50)
        cluster = SimulatedCluster(1, k=2, settings=settings)
        disks: dict[Name, Any] = cluster.disks
        # Its commits are durable at once, unlike those of a disk.
        disks[names.B] = MemoryStorage()
        cluster.start([names.A], view=[names.A, names.B])
        cluster.advance(1)
        for number in range(400):
            Answers(cluster.nodes[names.A]).put(f"k{number}", b"1", EMPTY_PAYLOAD)
        cluster.advance(1)
        cluster.start([names.B], view=[names.A, names.B])
        cluster.advance(3)
        self.assertEqual(disks[names.B].result.unfolded, 0)
        self.assertEqual(disks[names.B].count(), 400)


class BusyTests(SynchronousTestCase):
    """A node that receives a delta in parts takes no other one meanwhile."""

    def test_a_read_asks_a_busy_peer_again(self) -> None:
        """The read waits, and is not marked as stale."""
        cluster = SimulatedCluster(6)
        cluster.start([names.A, names.B, names.C])
        cluster.advance(1)
        asked: list[Name] = []
        pulls = cluster.nodes[names.C].replication.pulls
        ask = pulls.pull

        def busy_at_first(
            peer: Name, *, connect_s: float, large: bool = False
        ) -> Deferred[bool]:
            asked.append(peer)
            if len(asked) < 4:
                return succeed(False)
            return ask(peer, connect_s=connect_s, large=large)

        pulls.pull = busy_at_first  # type: ignore[method-assign] # the others are busy
        cluster.network.cut(names.B, names.C)
        cluster.nodes[names.B].replication.pushes._send_next = lambda peer, queue: None  # type: ignore[method-assign] # no peer gets it
        client = cluster.client()
        client.put(names.B, "k", "v")
        cluster.network.heal()
        self.assertEqual(client.get(names.C, "k"), "v")
        self.assertFalse(client.stale)
        self.assertGreaterEqual(len(asked), 4)


class AbandonedDeltaTests(ClusterCase):
    """A delta that no node waits for blocks no other."""

    def test_abandoned_deltas_of_one_peer(self) -> None:
        """A peer that has begun as many deltas as allowed keeps none from pulling."""
        self.start(3, k=3, delta_part_versions_max=1, delta_sessions_max=2)
        for key in "abc":
            self.client().put(self.names[0], key, "v")
        sender = self.node(0).replication.delta_sender
        for _ in range(2):
            sender.make(self.names[1], {}, one_part=False)
        self.assertEqual(sender.open_transfers, 2)
        self.assertIsNotNone(sender.make(self.names[2], {}, one_part=False))


class ResumedFullJoinTests(CappedCase):
    """The sender's log fills faster than it can list its live dots."""

    def test_finishes_under_steady_writes(self) -> None:
        """Each snapshot continues the list, while both sides write and delete."""
        self.start_capped("noeviction", 2, delta_part_dots_max=1, tombstone_bytes_min=1)
        self.ask("MSET", *[word for key in range(300) for word in (key, "v")])
        self.ask("RPUSH", "jobs", *[VALUE] * 20)
        self.cluster.advance(5)
        self.cut_off(1)
        ask_other = self.connect(1).ask
        self.ask("DEL", "jobs")
        self.ask("LPUSH", "jobs", *[VALUE] * 5)
        self.cluster.advance(20)
        self.cluster.network.heal()
        receiver = self.node(1).replication.delta_receiver
        self.cluster.advance(5, until=lambda: receiver.receiving_from is not None)
        closed = 0
        for key in range(150):
            if receiver.receiving_from is None:
                break
            self.ask("DEL", key)
            ask_other("SET", "other", key)
            self.cluster.advance(0.02)
            closed += self.cluster.disks[self.names[0]].close_snapshots()
        self.assertIsNone(receiver.receiving_from)
        self.assertGreater(closed, 3)
        self.assertTrue(ask_other("EXISTS", 299))
        self.heal()
