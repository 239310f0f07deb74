"""
Restarts, removals and moves of the primary while clients race.

Rule: R38, failover and handover.
"""

from __future__ import annotations

from random import Random

from attrs import define

from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.workloads.redis_races import RedisRaces

from .injector import FaultInjector
from .moves import Moves
from .quiet_periods import QuietPeriods


@define(eq=False, repr=False, slots=False)
class PrimaryChanges:
    """The operations that change the primary while clients use it."""

    _testbed: Testbed
    _clients: Clients
    _injector: FaultInjector
    _redis_races: RedisRaces
    _moves: Moves
    _quiet_periods: QuietPeriods

    @operation
    def restart_primary(self, draw: int, drains: bool) -> None:
        """The primary is stopped in order and started again, as in a rolling update."""

        def race_again() -> None:
            # The first race may end before the successor has taken over.
            if drains:
                self._race(draw)

        primary = self._begin_race(draw)
        self._injector.stop_during(primary, race_again, drains=drains)
        self._injector.start(primary)
        self._end_race(draw)

    @operation
    def move_majority(self, draw: int) -> None:
        """Three partitions follow each other, and nodes crash in them."""
        rng, nodes = Random(draw), len(self._testbed.names)
        for _ in range(3):
            self._injector.heal()
            self._injector.partition(rng.randrange(1, 2**nodes - 1))
            self._testbed.cluster.advance(rng.choice((0.3, 2, 4.5, 4.5, 7)))
            if rng.random() < 0.4:
                self._injector.restart(rng.randrange(nodes))
                self._testbed.cluster.advance(rng.choice((0, 5)))

    @operation
    def restart_slow_primary(self, draw: int) -> None:
        """The primary is restarted while its last decisions wait for its slow disk."""
        primary = self._begin_race(draw)
        self._clients.finish()
        self._injector.slow(primary, 400)
        self._clients.race_compare_and_set(0, draw)
        self._testbed.cluster.advance(0.005)
        self._injector.stop_during(
            primary, lambda: self._race_for_lock(primary + 1, draw), drains=True
        )
        self._injector.slow(primary, 2)
        self._injector.start(primary)
        self._end_race(draw)

    def _race_for_lock(self, node: int, key: int) -> None:
        self._clients.compare_and_set(len(self._testbed.names), node, key)

    @operation
    def remove_primary(self, at: int, draw: int) -> None:
        """An operator removes the primary at some node, and adds it again."""
        primary = self._begin_race(draw)
        self._injector.view(at, primary)
        self._end_race(draw)
        self._injector.join(primary + 1, primary)

    @operation
    def move_primary(self, at: int, draw: int) -> None:
        """An operator moves the primary to the end of the view."""
        name = self._testbed.at(self._begin_race(draw))
        node = self._testbed.cluster.nodes.get(self._testbed.at(at))
        if node is not None and name in node.members.view.order:
            self._moves.move(at, node.members.view.order.index(name))
        self._end_race(draw)

    def _begin_race(self, draw: int) -> int:
        """Suspend the faults and start a race; return the primary, or else any node."""
        self._redis_races.finish()
        self._quiet_periods.suspend_faults()
        self._race(draw)
        return self._testbed.primary(otherwise=draw)

    def _race(self, draw: int) -> None:
        if draw % 2:
            self._redis_races.script(draw, apart=True)
        else:
            self._redis_races.race(draw, 0, apart=True)
        self._clients.race_compare_and_set(0, draw)

    def _end_race(self, draw: int) -> None:
        self._clients.race_compare_and_set(0, draw + 1)
        self._redis_races.finish()
