"""Simulated nodes run scripts in the real sandbox, and work takes them virtual time."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.simulation.model.linearizability import LUA, SUMS_FROM
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.testbed import Testbed
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient


class WorkTests(SynchronousTestCase):
    """Three replicas; the first one is the primary."""

    def setUp(self) -> None:
        testbed = Testbed(None, seed=0, nodes=3, k=3)
        self.cluster: SimulatedCluster = testbed.cluster
        self.cluster.start(testbed.names)
        self.cluster.advance(2)
        self.primary, self.second, self.third = self.cluster.processes
        self.line = SimulatedRedisClient(self.cluster, self.second.ports.redis)

    def test_a_script_needs_no_process(self) -> None:
        """
        A simulated script gets the results and errors of its commands, and is charged
        no real time.
        """
        self.assertEqual(self.line.ask("EVAL", LUA["add"], 1, "n"), SUMS_FROM + 1)
        self.assertEqual(self.line.ask("EVAL", LUA["add"], 1, "n"), SUMS_FROM + 2)
        self.line.ask("SADD", "set", "member")
        self.assertIn("WRONGTYPE", str(self.line.ask("EVAL", LUA["add"], 1, "set")))
        self.assertLessEqual(self.primary.node.lua.spent_s, 0)

    def test_a_limit_ends_a_script(self) -> None:
        """
        The writes of a script that hits a limit are dropped, and the next one runs.
        """
        self.line.ask("SET", "from", "old")
        refused = self.line.ask("EVAL", LUA["shift"], 2, "from", "k" * 5000, "new")
        self.assertIsInstance(refused, Exception)
        moved = self.line.ask("EVAL", LUA["shift"], 2, "from", "to", "new")
        self.assertEqual(moved, b"old")

    def test_a_script_takes_its_time(self) -> None:
        """The reply to a client of another node is so much later."""
        began = self.cluster.clock.seconds()
        self.assertEqual(self.line.ask("EVAL", LUA["add"], 1, "n", 200), SUMS_FROM + 1)
        self.assertApproximates(self.cluster.clock.seconds() - began, 0.21, 0.01)
        self.assertEqual(self.primary.node.runtime.cpu_s(), 0.2)

    def test_a_busy_node_is_late_alone(self) -> None:
        """The timers and messages of a busy node wait, while other nodes go on."""
        fired: list[str] = []
        for process in (self.primary, self.second):
            process.clock.callLater(0.01, fired.append, process.name)
        self.cluster.work(self.primary, 0.1)
        self.line.send("GET", "key")
        self.cluster.advance(0.09)
        self.assertEqual((fired, self.line.received()), ([self.second.name], []))
        self.cluster.advance(0.02)
        self.assertEqual(fired, [self.second.name, self.primary.name])
        self.assertEqual(self.line.received(), [None])


class OverloadTests(SynchronousTestCase):
    """A busy node is slow, not wrong."""

    def test_thirty_clients_with_scripts_of_100_ms(self) -> None:
        """
        The scripts have one order and no node seems dead, whether the clients use all
        nodes or only the primary.
        """
        for draw in (0, 5):
            simulation = Simulation(nodes=3)
            simulation.step(("busy", 30, 100, draw))
            self.assertGreater(simulation.cluster.clock.seconds(), 3)
            counts = simulation.testbed.verdicts.counts
            self.assertEqual(counts["order: under load", None], 1)
            self.assertEqual(counts["membership: alive under load", None], 6)
