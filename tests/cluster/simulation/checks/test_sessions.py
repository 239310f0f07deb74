"""The checker of sessions knows that payloads do not name the seals of a bulk seal."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.requests.write.deletes import Deletes
from twisted_kvs.simulation.histories import BRISK
from twisted_kvs.simulation.knobs import turned
from twisted_kvs.simulation.simulation import Simulation


class ExpiredValueTests(SynchronousTestCase):
    """A value has expired by all clocks, and a bulk seal has removed it."""

    def test_a_delete_finds_nothing(self) -> None:
        """The payload of its 404 covers the value, and no later write of the key."""
        self.patch(Deletes, "is_blind", lambda *_: False)  # It writes no tombstone.
        with turned((("core.gc.bulk_seals.BULK_KEYS_MIN", 1),), BRISK) as settings:
            simulation = Simulation(settings, nodes=2, k=2, keys=1)
            simulation.clients.put_with_ttl(0, 0, 0, 1)
            oracle = simulation.oracle
            simulation.cluster.advance(5, until=lambda: bool(oracle.unstored))
            simulation.cluster.advance(0.05)
            simulation.clients.delete(0, 0, 0)
            simulation.cluster.advance(0.05)
        named = simulation.clients.sessions[0].payload.vector
        self.assertIs(oracle.winner("k0", named), oracle.by_key["k0"][0])
        self.assertEqual(simulation.events["read fresh"], 1)
