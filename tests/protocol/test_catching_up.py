"""R15: a replica serves only after it has caught up."""

from __future__ import annotations

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from tests.protocol.history_case import LOCAL, HistoryCase, SitesCase
from tests.protocol.names import NAMES, A, B, C, D
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.core.names import parse_name
from twisted_kvs.simulation.fault_kinds import FAULTS
from twisted_kvs.simulation.histories import SETTINGS, draw, draw_merging, run
from twisted_kvs.simulation.runner import Order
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
        node.standing.lag()
        cluster.advance(0.31)
        node.standing.completed(C, Standing.LAGGING, node.runtime.now())
        node.members.skip(B)
        node.replica_set.of(C).standing = Standing.LAGGING
        node.standing.settle()
        self.assertIsNot(node.standing.level, Standing.SERVING)


class CatchUpTests(HistoryCase):
    """A catch-up ends only when the replica has what the replica set has."""

    def test_restart_after_a_move(self) -> None:
        """A new replica that restarts still waits for the former one (R16)."""
        history = (
            "rotate 0 0 3; isolate_proxies 0; rotate 2 0 1; partition 8; split_one 0 2"
        )
        self.assert_passes(history, seed=1000534, nodes=4, k=1)

    def test_writes_of_a_node_that_was_never_added(self) -> None:
        """A replica need not catch up with a store of its own (R15)."""
        history = "kill 0; add_new_node 0; kill 0; move_crdt_session 2 0 0"
        self.assert_passes(history, seed=2000691, nodes=2, k=1, brief=True)

    def test_old_disk_after_a_move(self) -> None:
        """A starting replica does not catch up with one that was just demoted (R15)."""
        history = "use_any_group 1 0 497; rotate 4 0 3; rollback 0; "
        history += "write_in_one_turn 0 1 0; reorder 10; change_crdts_at_all 0"
        self.assert_passes(history, seed=3100222, nodes=3, k=2)

    def test_restart_in_a_partition(self) -> None:
        """A replica that has only restarted does not wait for one that is cut off."""
        self.assert_passes(
            "k 0 1; restart_in_partition 4 0", seed=3100392, nodes=3, k=2
        )

    def test_hello_from_before_a_rollback(self) -> None:
        """A node does not catch up by a message that is older than its start (R15)."""
        self.assert_passes(
            "change_crdts_at_all 0; overwrite_crdt 0 0; delay 150; update 1; "
            "list_crdts 1 846; move_crdt_session 3 0 0; list_crdts 4 903; "
            "move_crdt_session 0 0 0; busy 6 200 166; rollback 3; rollback 0",
            seed=5200587,
            nodes=2,
            k=2,
            older=True,
            brief=True,
        )

    def test_k_is_raised_in_a_partition(self) -> None:
        """New replicas without data do not take each other for caught up (R15)."""
        self.assert_passes(
            "write_in_one_turn 0 0 799; k 2 3; readd_on_both_sides 0 0",
            seed=7200154,
            nodes=3,
            k=1,
        )

    def test_k_is_raised_at_a_former_stand_in(self) -> None:
        """A node that once stood in for a replica still waits for it (R15)."""
        history = (
            "twin 3 0; restart_in_partition 3 2; restart_at_message 4 4 NextPart; "
            "restart 1; get_with_max_staleness 2 3 2; put 0 1 1; "
            "get_with_max_staleness 0 2 0; fold_in_partition 1 1; pause 1 40; advance "
            "50; return_after_compaction 2 2; change_crdt 2 454; heal; "
            "suspend_faults; race 439 1 1; race_compare_and_set 1 1; slow 2 900; "
            "advance 700; batch 2 0 1; partition 30; advance 200; skew 4 1; "
            "concurrent_requests 0 2 1; publish 893; stop_twin 1; kill 0; "
            "get_with_max_staleness 2 3 2; k 4 3; put 1 4 1"
        )
        self.assert_passes(history, seed=8003313, nodes=3, k=1, settings="local")

    def test_removed_node_that_is_added_again(self) -> None:
        """No replica catches up with a node that served before its removal (R15)."""
        history = (
            "pause 4 300; script 501 0; twin 0 1; put 0 0 0; view 3 4; stop 3 0; "
            "concurrent_requests 1 2 2; compare_and_set 0 4 1; restart_primary 650 1; "
            "compare_and_set 1 2 2; join 2 0"
        )
        self.assert_passes(
            history, seed=8003281, nodes=4, k=3, keys=3, settings="small limits"
        )

    def test_removed_primary_that_is_added_again(self) -> None:
        """A removed primary does not say that it serves (R15)."""
        history = (
            "delete_and_compact 1 2; change_crdts_at_all 778; move_primary 1 618; "
            "remove_primary 4 318; delete 1 4 0; move_crdt_session 3 2 907; kill 1; "
            "write_at_same_time 2 3 2; race 825 0 1; script 116 0; "
            "get_with_max_staleness 1 4 0; import_siblings 1 3 0; forget 0; batch 1 2 "
            "0; busy 30 100 551; overwrite_crdt 2 1; put_with_ttl 2 1 1 1; renew 2; "
            "remove_primary 3 703; get 0 2 1; stop 1 1; change_crdt 0 492; delete 2 0 "
            "2; list 2 2 1; overwrite_crdt 2 0; write_at_same_time 0 0 1"
        )
        self.assert_passes(history, seed=8002409, nodes=3, k=3, settings="small limits")

    def test_restart_long_after_the_only_copy_was_lost(self) -> None:
        """No replica must catch up with writes whose only disk is gone (R15)."""
        run(draw(719000131, tuple(FAULTS)))

    def test_restart_after_the_only_copy_was_a_twins(self) -> None:
        """No replica must catch up with writes that a stopped twin took away (R15)."""
        run(draw(901000000, tuple(FAULTS)))

    def test_old_disk_beside_a_node_that_is_no_member(self) -> None:
        """A replica need not catch up with a node that was never added (R15)."""
        run(draw(807003623, tuple(FAULTS)))

    def test_removal_undone_by_a_full_disk(self) -> None:
        """A read may wait at a replica that lacks writes after its removal (R15)."""
        plan = draw(904003581, tuple(FAULTS))
        run(replace(plan, history=plan.history[:17], faults=(), brief=True))

    def test_successor_of_a_partitioned_replica(self) -> None:
        """A new replica needs no write that one of the old replicas lacked (R15)."""
        plan = draw(904007158, tuple(FAULTS))
        run(replace(plan, history=plan.history[:11], faults=(), brief=True))

    def test_demotion_undone_by_a_full_disk(self) -> None:
        """No replica catches up with a node that has just been a proxy (R15)."""
        run(draw_merging(904013635, tuple(FAULTS)))

    def test_overtaken_hello(self) -> None:
        """An old ``Hello`` does not end the catch-up of a restarted replica (R15)."""
        run(draw_merging(904010986, tuple(FAULTS)))

    def test_return_after_an_unnoticed_removal(self) -> None:
        """A node that has missed its removal catches up before it renews (R15)."""
        run(draw(912000399, tuple(FAULTS)))


class FarCatchUpTests(SitesCase):
    """The same when the other replicas are far away."""

    def test_a_site_loses_its_disks(self) -> None:
        """Two empty replicas do not serve before the far one has answered."""
        history = "put 0 0 0; advance 1000; replace 0; replace 1; advance 2000"
        self.assert_passes(history, Sites("aab", 300), k=3)
        self.assert_passes(history, Sites("aab", 300, named=False), k=3)

    def test_gossip_from_before_a_promotion(self) -> None:
        """A new replica does not take far gossip as proof that it has caught up."""
        run(Order(seed=0, runs=1, sites=True, groups=True).plan(44))
        run(Order(seed=0, runs=1, sites=True).plan(2161))

    def test_delta_asked_for_before_a_promotion(self) -> None:
        """A new replica does not catch up by a transfer that it began as a proxy."""
        Simulation(
            SETTINGS[LOCAL],
            seed=11684206,
            nodes=4,
            k=1,
            keys=3,
            older=True,
            sites=Sites("aabb", 250),
        ).run(
            [
                ("restart_site", 0, 684),
                ("change_crdts_at_all", 235),
                ("update", 3),
                ("change_crdts_at_all", 692),
                ("duplicate", 10),
                ("cut_site", 0, 200),
                ("renew", 0),
                ("advance", 2500),
                ("race_compare_and_set", 0, 0),
            ]
        )
