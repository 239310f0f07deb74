"""Faults and commands that come at a moment in a node."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.selection import slow
from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation.fault_kinds import MOMENTS
from twisted_kvs.simulation.scenarios.majority_clients import PATTERNS
from twisted_kvs.simulation.simulation import Simulation


@slow
class MomentTests(SynchronousTestCase):
    """In a healthy cluster."""

    def test_each_moment_is_met(self) -> None:
        """The operation provokes it, and its fault happens."""
        for moment in MOMENTS:
            simulation = Simulation(Settings(majority_keys=PATTERNS), nodes=3)
            simulation.cluster.advance(3)
            simulation.aimed.aim(moment, "crash", 50, 0)
            self.assertEqual(simulation.events[f"aimed at: {moment}"], 1, moment)
            self.assertEqual(simulation.events["crashed"], 1, moment)
