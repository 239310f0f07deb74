"""R23, R38: one primary decides, also through restarts."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.protocol.history_case import HistoryCase, SitesCase
from twisted_kvs.simulation.fault_kinds import FAULTS
from twisted_kvs.simulation.group_histories import draw_groups
from twisted_kvs.simulation.histories import SETTINGS, draw, run
from twisted_kvs.simulation.runner import Order
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.sites import Sites


class OvertakenHeaderTests(SynchronousTestCase):
    """Each message says which place its sender has in the queue (R23)."""

    def test_one_replica_decides_in_a_new_cluster(self) -> None:
        """Found by seed 152: a late answer said that the first one had no place."""
        simulation = Simulation(
            SETTINGS["small limits"], seed=152, nodes=5, k=3, keys=1
        )
        nodes = simulation.cluster.nodes.values()
        self.assertEqual(sum(node.primary_order.is_first() for node in nodes), 1)


class RestartTests(HistoryCase):
    """A node stops cleanly, and finds the primary when it starts."""

    def test_stop_while_a_request_times_out(self) -> None:
        """A node whose last request ends in the tick of its timer stops cleanly."""
        history = "change_crdts_at_all 0; cut_one_way 4 1; pause 0 4000; "
        history += "move_crdt_session 0 4 172; stop 1 1"
        self.assert_passes(history, seed=3100306, nodes=3, k=3, older=True, brief=True)

    def test_forwarded_write_at_a_stopped_node(self) -> None:
        """A write that outlasts the stop of its replica logs no internal error."""
        run(draw_groups(805001297, tuple(FAULTS), merging=False))

    def test_restart_while_a_stand_in_is_the_primary(self) -> None:
        """A restarted node finds a primary that stands in for a dead replica (R23)."""
        run(draw(904012131, tuple(FAULTS)))

    def test_stop_with_a_full_disk(self) -> None:
        """A primary whose last commit fails still hands over before it stops (R38)."""
        run(draw(620865632, tuple(FAULTS)))


class FarRestartTests(SitesCase):
    """Commands keep one order while nodes of several sites restart."""

    def test_restart_beside_a_stand_in(self) -> None:
        """A restarted replica finds a primary that stands in for a dead member."""
        self.assert_passes("kill 1; restart_site 3 497", Sites("aabb", 140), k=3)

    def test_order_through_restarts(self) -> None:
        """The primary of a site moves to another site and back, in one order."""
        self.assert_passes("restart_site 1 0", Sites("abbb", 20), k=1)

    def test_one_order_during_an_update(self) -> None:
        """While a member runs the last release, all sites have the same primary."""
        history = "update 1; advance 6000; race 1 0 0"
        self.assert_passes(history, Sites("ab", 80), k=2, older=True)

    def test_stop_of_a_primary_with_a_slow_disk(self) -> None:
        """Its successor does not pop an element that it has popped (R38)."""
        run(Order(seed=0, runs=1, queues=True, sites=True).plan(620865440))
