"""The last reads of CRDTs allow for a node that closes its connections (R55)."""

from __future__ import annotations

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.simulation.checks.crdts import COUNTER, HASH
from twisted_kvs.simulation.histories import SETTINGS
from twisted_kvs.simulation.simulation import Simulation


class LostEarlyAnswerTests(SynchronousTestCase):
    """A node learns only from a last read that a power cut has taken a write."""

    def assert_concludes(self, form: str, key: str) -> None:
        settings = replace(SETTINGS["ordinary"], redis_commit_ms=50)
        simulation = Simulation(settings, nodes=3, k=3)
        cluster, clients = simulation.cluster, simulation.crdt_clients
        requests = cluster.nodes[simulation.names[1]].requests
        # Otherwise the timing of gossip decides whether the node learns of it earlier.
        cluster.nodes[simulation.names[1]].workers.by_name["early answers"].beat = None
        clients.ask(0, form, key, "x")
        cluster.advance(1)
        clients.ask(1, form, key, "y")
        # This draw loses all that is not synced.
        simulation.ambushes.cut_power(0, draw=10)
        simulation.end_faults()
        self.assertTrue(simulation.monitor.early_answers.lost)
        self.assertEqual(requests.local.unsettled.losses, 0)

        self.assertEqual(clients.conclude(), [key])
        self.assertEqual(requests.local.unsettled.losses, 1)

    def test_a_hash(self) -> None:
        """A closed connection is not a wrong reply."""
        self.assert_concludes("HINCRBY key name power", HASH)

    def test_a_counter(self) -> None:
        """A closed connection does not mean that the key is missing."""
        self.assert_concludes("INCRBY key power", COUNTER)
