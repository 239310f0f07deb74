"""A handover holds up a large command, and with it the writes to its keys (R38)."""

from __future__ import annotations

from tests.support.resp.long_steps import PAIRS, LongStepCase, outcome
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.commands import meter
from twisted_kvs.requests.write import long_writes


class HeldKeysTests(LongStepCase):
    """Which commands the checker finds held up."""

    def test_only_its_keys_and_only_in_a_handover(self) -> None:
        """The time in which the command still runs does not count, either."""
        is_held = self.simulation.testbed.timeline.is_held_by_handover
        with self.node(0).primary_order.handing_over():
            self.start_long(f"MSET {PAIRS}", "SLEEP 2")
            self.assertFalse(is_held(["k1"]))
            self.cluster.advance(3)
            self.assertIsNone(outcome(self.long))
            self.assertTrue(is_held(["SET", "k1", "v"]))
            self.assertFalse(is_held(["SET", "k", "v"]))
        self.assertFalse(is_held(["k1"]))
        self.cluster.advance(0.5)
        self.assertEqual(outcome(self.long), ["OK", None])


class RaceTests(ClusterCase):
    """Each write of a race is a large command, and is staged."""

    def setUp(self) -> None:
        self.start(2, 2)
        self.cluster.advance(6)
        self.patch(meter, "SHORT_US_MAX", 1)
        self.patch(long_writes, "APPLIED_MAX", 0)

    def test_writes_may_wait_for_a_handover(self) -> None:
        with self.node(0).primary_order.handing_over():
            self.simulation.redis_races.race_briefly("strings", 1)
            self.cluster.advance(2)
        self.cluster.advance(3)
