"""A simulated history is deterministic."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation.histories import (
    CLOCKS,
    CUTS,
    KILLS,
    NOISE,
    REQUESTS,
    seeded,
)
from twisted_kvs.simulation.simulation import Simulation


class ReplayTests(SynchronousTestCase):
    """One seed replays everything."""

    def trace(self, seed: int) -> int:
        """Hash every message of a history."""
        simulation = Simulation(nodes=4, seed=seed)
        history = seeded(9, REQUESTS | CUTS | NOISE | KILLS | CLOCKS, size=120)
        simulation.run(history)
        assert simulation.events["killed"] and simulation.events["lost"]
        return simulation.cluster.network.traffic.trace

    def test_the_same_seed_gives_the_same_trace(self) -> None:
        """Message by message and byte by byte; another seed gives another."""
        self.assertEqual(self.trace(1), self.trace(1))
        self.assertNotEqual(self.trace(1), self.trace(2))
