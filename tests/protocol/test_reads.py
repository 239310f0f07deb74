"""R14, R24, R25: a read is fresh, or marked as stale."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.protocol.history_case import HistoryCase, SitesCase
from tests.protocol.names import A, B, C
from twisted_kvs.core.causality import Name
from twisted_kvs.simulation.histories import run
from twisted_kvs.simulation.runner import Order
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.cluster import Client, SimulatedCluster
from twisted_kvs.simulation.world.sites import Sites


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
        """Read something that is not there; tell how long it took."""
        since = simulation.cluster.clock.seconds()
        self.assertIsNone(client.get(at, key))
        self.assertTrue(client.stale)
        return simulation.cluster.clock.seconds() - since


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


class SessionTests(HistoryCase):
    """A read waits for the writes that it comes after."""

    def test_page_while_pushes_cross(self) -> None:
        """A page of keys waits for a write that one of its keys comes after (R24)."""
        self.assert_passes(
            "restart 2; seal_without_loser 0 0; read_own_write 0 0 2; "
            "return_after_compaction 2 2; change_in_old_backup 2 1; read_own_write 0 "
            "1 0; overwrite_crdt 0 0; overwrite_crdt 0 0; rollback 3; race 188 0 1; "
            "list 0 0 0; change_crdts_at_all 761; overwrite_crdt 0 0; "
            "seal_without_loser 3 4; change_crdts_at_all 77; compare_and_set 1 0 0; "
            "advance 200",
            seed=3200472,
            nodes=4,
            k=3,
            keys=3,
            settings="local",
        )

    def test_own_write_at_a_removed_primary(self) -> None:
        """A client reads its own write that only a removed node has yet (R14)."""
        history = (
            "publish 392; overwrite_crdt 3 2; duplicate 50; advance 50; lose 20; "
            "view 2 3; renew_deleted_value 3 1; rewind 1 7200; pause 1 300; "
            "rollback 4; twin 2 0; change_on_both_sides 2 968; remove_each_other 3 3; "
            "partition 24; backup 4; remove_primary 1 482"
        )
        self.assert_passes(
            history, seed=712000823, nodes=4, k=3, settings="small limits", brief=True
        )


class FarReadTests(SitesCase):
    """Reads are fresh although their writes are far away."""

    def test_bounded_staleness_with_a_far_proxy(self) -> None:
        """One round trip is enough to learn which writes a proxy has dropped."""
        run(Order(seed=0, runs=1, sites=True).plan(2261))

    def test_session_moves_to_a_far_proxy(self) -> None:
        """The proxy leaves its replica the time to fetch the session's writes."""
        history = "put 0 1 0; advance 10; put 0 1 0; advance 10; get 0 2 0"
        self.assert_passes(history, Sites("abab", 300), k=2)

    def test_one_pull_makes_a_read_fresh(self) -> None:
        """Also if the writes that an earlier probe named are still on the way (R25)."""
        run(Order(seed=0, runs=1, sites=True).plan(620865525))
