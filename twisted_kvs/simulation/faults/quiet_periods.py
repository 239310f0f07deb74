"""Calm stretches of a history, in which the excuses of earlier faults run out."""

from __future__ import annotations

from twisted_kvs.simulation.excuses.promises import NO_ORDER, SETTLED_S
from twisted_kvs.simulation.testbed import Scene, operation

from .injector import Weather

LOOK_S = 0.25


class Lulls:
    """Lets a storm pause."""

    def __init__(self, scene: Scene, weather: Weather) -> None:
        self._scene, self._weather = scene, weather

    @operation
    def lull(self) -> None:
        """Network and disks recover for a while.  Nodes that are down stay down."""
        self._weather.heal()
        self._weather.quiet()
        for node in range(len(self._scene.names)):
            self._weather.untwin(node)
            self._weather.full(node, False)
            self._weather.slow(node, 2)
        self.settle()

    def settle(self) -> None:
        """Wait until one order is promised again, unless a cause lasts."""
        cluster, find = self._scene.cluster, self._scene.timeline.find
        for _ in range(round(2 * SETTLED_S / LOOK_S)):
            if not find(NO_ORDER, since=cluster.clock.seconds() - SETTLED_S):
                return
            cluster.advance(LOOK_S)
