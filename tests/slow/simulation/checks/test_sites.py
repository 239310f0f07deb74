"""Only what happens at a site excuses a slow reply there."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.sites import Sites


class LocalReplyTests(SynchronousTestCase):
    """Two sites with a node each; the first has the event."""

    def setUp(self) -> None:
        self.simulation = Simulation(
            Settings(local_keys=("*",)), nodes=2, k=2, sites=Sites("ab", 300, True)
        )
        self.simulation.cluster.advance(2)

    def assert_only_first_may_wait(self) -> None:
        checks, (first, second) = self.simulation.monitor.sites, self.simulation.names
        sent = self.simulation.cluster.clock.seconds() - 0.2
        checks.on_time_step()
        checks.check_local(first, "GET", words=["k"], sent=sent, plain=True)
        with self.assertRaises(Violation):
            checks.check_local(second, "GET", words=["k"], sent=sent, plain=True)

    def test_long_step(self) -> None:
        """A long step excuses a late reply only at its own site."""
        node = self.simulation.cluster.processes[0].node
        self.patch(node.requests.local.long_steps, "running", [object()])
        self.assert_only_first_may_wait()

    def test_slow_disk(self) -> None:
        """No other site waits for it."""
        self.simulation.injector.slow(0, 900)
        self.assert_only_first_may_wait()
