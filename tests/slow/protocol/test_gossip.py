"""R19: every member is asked again."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.simulation.simulation import Simulation


class HealingTests(SynchronousTestCase):
    """H13: members that believe each other dead."""

    def test_h13_a_healed_partition_is_noticed(self) -> None:
        """Both sides think the other dead; once healed, they meet within seconds."""
        simulation = Simulation(nodes=4, seed=5)
        one, _, three, _ = simulation.names
        simulation.injector.partition(0b1100)
        simulation.cluster.advance(30)
        for name, side in ((one, simulation.names[:2]), (three, simulation.names[2:])):
            alive = simulation.cluster.nodes[name].members.alive()
            self.assertEqual(alive, frozenset(side))
            simulation.cluster.client().put(name, "k0", name)
            simulation.cluster.client().put(name, name, name)
        simulation.injector.heal()
        simulation.cluster.advance(4)
        for node in simulation.cluster.nodes.values():
            self.assertEqual(node.members.alive(), frozenset(simulation.names))
        simulation.cluster.advance(3)
        simulation.demand_converged()
        for name in simulation.names:
            reader = simulation.cluster.client()
            self.assertEqual(reader.get(name, one), one)
            self.assertEqual(reader.get(name, three), three)
