"""The checker tells a renewal from a new write of the same value."""

from __future__ import annotations

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Actor
from twisted_kvs.simulation.checks.renewals import RenewalChecks
from twisted_kvs.simulation.excuses.events import Timeline, Verdicts
from twisted_kvs.simulation.model.oracle import Oracle, Write
from twisted_kvs.simulation.world.cluster import SimulatedCluster

ACTOR = Actor("10.0.0.1:8080#0000000000000002")
NOW_US = 10**9
LATER_US = NOW_US + 10**6


class MovedBackTests(SynchronousTestCase):
    """A value is written, renamed away, and copied back with a TTL."""

    def test_at_a_node_whose_clock_is_behind(self) -> None:
        """In the same microsecond it is a new write; later it would undo a delete."""
        oracle, vv = Oracle(), {ACTOR: 2}
        oracle.latest_us = lambda: LATER_US
        oracle.mint(Write(ACTOR, 1, "k", b"1", NOW_US, {}))
        oracle.mint(Write(ACTOR, 2, "k", None, NOW_US, {ACTOR: 1}))
        back = Write(ACTOR, 3, "k", b"1", NOW_US, vv, expires=2 * NOW_US)
        checks = RenewalChecks(
            oracle, Counter(), Verdicts(Timeline(SimulatedCluster(0)))
        )
        checks.on_version(back, vv, NOW_US)
        self.assertEqual(oracle.renewals, set())
        with self.assertRaises(AssertionError):
            checks.on_version(back, vv, LATER_US)
