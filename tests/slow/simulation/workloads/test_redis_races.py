"""Racing Redis clients cannot tell a healthy cluster from one Redis (R30)."""

from __future__ import annotations

import math
from collections.abc import Callable

from hypothesis import settings
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.histories import SPREAD
from twisted_kvs.simulation.model.linearizability import (
    SUMS_FROM,
    RaceCall,
    demand_order,
)
from twisted_kvs.simulation.simulation import Simulation

RACES = 5
"""In each cluster; the checks of a history get slower with every write."""


class HealthyTests(SynchronousTestCase):
    """Three replicas and a proxy."""

    def test_all_histories_are_linearizable(self) -> None:
        """Each history is checked; the profile ``long`` has 500."""
        for seed in range(settings().max_examples // RACES):
            simulation = Simulation(seed=seed)
            for draw in range(RACES):
                simulation.redis_races.race(seed, draw, False)
            self.assertEqual(simulation.events["order found"], RACES, seed)

    def test_scripts_and_several_keys(self) -> None:
        """Lua scripts, locks, RENAME, and commands that combine sets."""
        simulation = Simulation()
        for draw in range(RACES):
            simulation.redis_races.script(draw, False)
        self.assertEqual(simulation.events["order found"], RACES)

    def test_brief_races(self) -> None:
        """Short races are linearizable for each kind of value, also for bitmaps."""
        for kind in "strings", "counters", "sets", "bits", "scripts":
            simulation = Simulation(nodes=3)
            for draw in range(2):
                simulation.redis_races.race_briefly(kind, draw)
            simulation.redis_races.finish()
            self.assertEqual(simulation.events["order found"], 2, kind)

    def test_spread(self) -> None:
        """The primary passes no command on."""
        simulation = Simulation(SPREAD, nodes=3)
        for draw in range(RACES):
            simulation.redis_races.race(draw, 0, False)
        self.assertEqual(simulation.events["order found"], RACES)


class SlowPrimaryTests(SynchronousTestCase):
    """The writes keep their order while the primary is slow, but not given up."""

    def assert_ordered(self, fault: Callable[[FaultInjector], None]) -> None:
        """Check some races, each with a fault that begins in its middle."""
        for seed in range(6):
            simulation = Simulation(seed=seed)
            simulation.cluster.advance(2)
            simulation.redis_races.race(seed, 0, True)
            fault(simulation.injector)
            simulation.redis_races.finish()
            self.assertEqual(simulation.events["order found"], 1, seed)

    def test_a_short_pause(self) -> None:
        self.assert_ordered(lambda injector: injector.pause(0, 700))

    def test_a_pause_of_two_seconds(self) -> None:
        self.assert_ordered(lambda injector: injector.pause(0, 2000))

    def test_a_slow_network(self) -> None:
        self.assert_ordered(lambda injector: injector.delay(300))

    def test_a_successor_with_a_slow_disk(self) -> None:
        def hand_over(injector: FaultInjector) -> None:
            injector.slow(1, 900)
            injector.slow(2, 900)
            injector.stop(0)

        self.assert_ordered(hand_over)


def _call(text: str, reply: object, sent: float, answered: float) -> RaceCall:
    commands = tuple(tuple(one.split()) for one in text.split(";"))
    return RaceCall(commands, len(commands) > 1, reply, sent, answered)


class SearchTests(SynchronousTestCase):
    """The search accepts what one Redis can do, and nothing else."""

    def assert_no_order(self, *clients: list[RaceCall]) -> None:
        """Check that no order explains these calls."""
        with self.assertRaisesRegex(AssertionError, "no order"):
            demand_order(clients)

    def test_a_stale_read(self) -> None:
        """A read may miss a write only while that runs, or after READONLY."""
        write = _call("SET k 1", "OK", 0, 2)
        demand_order([[write], [_call("GET k", None, 1, 4)]])
        demand_order([[write], [_call("GET k", None, -math.inf, 4)]])
        self.assert_no_order([write], [_call("GET k", None, 3, 4)])
        self.assert_no_order([write, _call("GET k", None, -math.inf, 4)])

    def test_a_delete_that_is_undone(self) -> None:
        """Neither order of DEL and EXPIRE leaves the value."""
        deleting = [_call("SET k 1", "OK", 0, 1), _call("DEL k", 1, 2, 4)]
        renewal = _call("EXPIRE k 9", 1, 3, 5)
        demand_order([deleting, [renewal, _call("GET k", None, 6, 7)]])
        self.assert_no_order(deleting, [renewal, _call("GET k", b"1", 6, 7)])

    def test_a_call_without_a_reply(self) -> None:
        """
        An unanswered call may take effect once, at any time after it is sent, or never.
        """
        lost = _call("EVAL add 1 k", None, 2, math.inf)
        once, twice = (b"%d" % (SUMS_FROM + n) for n in (1, 2))
        for seen in ((None, None), (None, once), (once, once)):
            reads = [
                _call("GET k", v, 3 + 2 * n, 4 + 2 * n) for n, v in enumerate(seen)
            ]
            demand_order([[lost], reads])
        self.assert_no_order([lost], [_call("GET k", twice, 3, 4)])
        self.assert_no_order([lost], [_call("GET k", once, 0, 1)])
        undone = [_call("GET k", once, 3, 4), _call("GET k", None, 5, 6)]
        self.assert_no_order([lost], undone)

    def test_crossed_pipelines(self) -> None:
        """Of two clients that set a flag and read the other's, one sees it."""
        first = [_call("SET a 1", "OK", 0, 2), _call("GET b", None, 0, 3)]
        flag = _call("SET b 1", "OK", 1, 4)
        demand_order([first, [flag, _call("GET a", b"1", 1, 5)]])
        self.assert_no_order(first, [flag, _call("GET a", None, 1, 5)])

    def test_a_watched_key(self) -> None:
        """A transaction fails if and only if another client has changed the key."""
        watch, rival = _call("WATCH k", "OK", 0, 1), _call("SET k 1", "OK", 2, 3)
        done = _call("SET k 2; GET k", ["OK", b"2"], 4, 5)
        failed = _call("SET k 2; GET k", None, 4, 5)
        demand_order([[watch, done]])
        demand_order([[watch, failed], [rival]])
        self.assert_no_order([watch, done], [rival])
        self.assert_no_order([watch, failed])
