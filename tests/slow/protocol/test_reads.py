"""R14, R24, R25: a read is fresh, or marked as stale."""

from __future__ import annotations

from twisted.internet.defer import ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.names import A, B, C
from tests.support.protocol.written import play_at_sites
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.core.messages.results import Listed
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.cluster import Client, SimulatedCluster
from twisted_kvs.simulation.world.sites import Sites
from twisted_kvs.web.answers import Answers


class MissingWriteTests(SynchronousTestCase):
    """H12: reads whose payload names a write that no node has."""

    def test_h12_lost_writes_flag_answers_and_cost_one_wait(self) -> None:
        """The only copy is gone: reads say so, and do not wait for it each time."""
        simulation = Simulation(nodes=3)
        one, two, _ = simulation.names
        simulation.injector.partition(0b110)
        client = simulation.cluster.client()
        client.put(one, "k0", "gone")
        simulation.injector.kill(0, False)
        waited = [self.read_s(simulation, client, two) for _ in range(4)]
        self.assertLess(waited[0], 0.6)
        self.assertLess(max(waited[1:]), 0.01)
        client.put(two, "k0", "again")
        self.assertEqual(client.get(two, "k0"), "again")
        self.assertFalse(client.stale)
        self.assertIsNone(client.get(two, "k1"))
        self.assertTrue(client.stale)
        simulation.end_faults()
        waited = [self.read_s(simulation, client, two, "k1") for _ in range(4)]
        self.assertLess(max(waited[1:]), 0.01)

    def read_s(
        self, simulation: Simulation, client: Client, at: Name, key: str = "k0"
    ) -> float:
        """Read a missing key, and return how long that took."""
        since = simulation.cluster.clock.seconds()
        self.assertIsNone(client.get(at, key))
        self.assertTrue(client.stale)
        return simulation.cluster.clock.seconds() - since


class LostDotTests(SynchronousTestCase):
    """Writes that no node has are not waited for again for a while (H12)."""

    def test_what_has_come_since_holds_up_nothing_after_it(self) -> None:
        """A write is fetched once the missing one before it has arrived."""
        cluster = SimulatedCluster(6)
        cluster.start([A, B, C])
        cluster.advance(1)
        cluster.network.partition([A, B], [C])
        client = cluster.client()
        client.put(A, "k", "1")
        self.assertIsNone(client.get(C, "k"))
        self.assertTrue(client.stale)
        fetch, actor = (
            cluster.nodes[C].requests.routing.causal_fetch,
            cluster.nodes[A].replica.actor,
        )
        self.assertEqual(fetch.obtainable({actor: 1}), {})
        self.assertEqual(fetch.obtainable({actor: 2}), {})
        cluster.network.heal()
        cluster.advance(0.7)
        self.assertEqual(fetch.obtainable({actor: 2}), {actor: 2})


class FarReadTests(SynchronousTestCase):
    """Reads are fresh although their writes are far away."""

    def test_short_wait_loses_nothing(self) -> None:
        """A request without the time for a pull does not make later reads stale."""
        simulation = Simulation(nodes=2, k=2, sites=Sites("ab", 300))
        cluster, (near, far) = simulation.cluster, simulation.names
        cluster.advance(5)
        node, wanted = cluster.nodes[near], {cluster.nodes[far].replica.actor: 1}
        ensureDeferred(
            node.requests.routing.causal_fetch.for_read(
                "", wanted, node.runtime.now() + 0.3
            )
        )
        cluster.advance(0.25)
        self.assertEqual(node.requests.routing.causal_fetch.obtainable(wanted), wanted)

    def test_session_moves_to_a_far_proxy(self) -> None:
        """The proxy leaves its replica the time to fetch the session's writes."""
        history = (
            "put node=n1; advance milliseconds=10; put node=n1; "
            "advance milliseconds=10; get node=n2"
        )
        play_at_sites(history, Sites("abab", 300), k=2)


class SessionTests(ClusterCase):
    """A read waits for the writes that it comes after."""

    def test_page_while_pushes_cross(self) -> None:
        """A page of keys waits for a write that one of its keys comes after (R24)."""
        self.start(3, k=3).injector.cut(0, 2)
        for node in self.nodes():
            self.patch(node, "beat", lambda: None)
        client = self.client()
        client.put(self.names[0], "first", "v")
        client.put(self.names[1], "second", "v")
        self.cluster.advance(0.05)
        self.assertEqual(self.cluster.versions(self.names[2]), {"second": "v"})
        listing = self.node(2).reads.route_read(
            Operation.KEYS, "", EMPTY_PAYLOAD, RequestOptions()
        )
        page = self.cluster.wait(listing)
        assert isinstance(page, Listed)
        self.assertEqual((len(page.entries), page.fresh), (2, True))

    def test_own_write_at_a_removed_node(self) -> None:
        """A client reads its own write that only a removed node has yet."""
        injector = self.start(3, k=3).injector
        for node in self.nodes():
            self.patch(node, "beat", lambda: None)
        injector.partition(0b100)
        client = self.client()
        client.put(self.names[2], "key", "mine")
        self.change_view(0, "remove", self.names[2])
        injector.heal()
        self.cluster.advance(self.cluster.settings.peer_skip_s)
        self.assertEqual(self.cluster.versions(self.names[0]), {})
        self.assertEqual(
            (client.get(self.names[0], "key"), client.stale), ("mine", False)
        )

    def read_through_demotion(self, options: RequestOptions) -> None:
        """A stand-in that becomes a proxy while the read waits asks a replica."""
        injector = self.start(4, k=3).injector
        injector.kill(2)
        self.cluster.advance(6)
        stand_in, client = self.node(3), self.client()
        self.assertTrue(stand_in.members.is_replica)
        self.cluster.disks[self.names[3]].delay_s = 0.4, 0.4
        client.put(self.names[0], "key", "mine")
        reading = Answers(stand_in).get("key", self.payload(client), options)
        injector.start(2)
        answer = self.cluster.wait(reading)
        self.assertFalse(stand_in.members.is_replica)
        self.assertEqual(answer.status, 200)
        self.assertNotIn("KVS-Stale", dict(answer.headers))

    def test_demotion_during_a_read(self) -> None:
        """The read waits for the writes of its payload."""
        self.read_through_demotion(RequestOptions())

    def test_demotion_during_a_pull(self) -> None:
        """The read waits for its bound on staleness."""
        self.read_through_demotion(RequestOptions(max_staleness_s=0.0))


class StalenessTests(ClusterCase):
    """One pull is enough for a bound on staleness; two may be too slow (R25)."""

    def assert_one_pull_is_enough(self, peer: int) -> None:
        """Check that the first node then knows that it has all writes of a peer."""
        node, name = self.node(0), self.names[peer]
        since = node.runtime.moment()
        self.cluster.wait(node.replication.pulls.pull(name, connect_s=1))
        self.assertFalse(node.replication.replica_set.has_all_until(name).before(since))

    def test_a_proxy_that_has_dropped_writes(self) -> None:
        """The proxy's answer to a pull names the writes that it has dropped."""
        injector = self.start(2, k=1, demotion_s=1.0).injector
        injector.partition(0b10)
        self.client().put(self.names[1], "key", "v")
        injector.heal()
        self.cluster.advance(10)
        self.assertTrue(self.node(1).replica.durable.dropped)
        for node in self.nodes():
            self.patch(node, "beat", lambda: None)
        self.cluster.advance(1)
        self.assert_one_pull_is_enough(1)

    def test_an_earlier_vector_is_not_covered(self) -> None:
        """A probe has named writes that are still on their way."""
        self.start(2, k=2)
        for node in self.nodes():
            self.patch(node, "beat", lambda: None)
        self.patch(self.node(1).replication.pushes, "_send_next", lambda *_: None)
        self.client().put(self.names[1], "key", "v")
        node, vv = self.node(0), self.node(1).replica.durable.vv
        node.replication.replica_set.learn_writes(
            self.names[1], node.runtime.moment(), vv, vv
        )
        self.cluster.advance(0.1)
        self.assert_one_pull_is_enough(1)
