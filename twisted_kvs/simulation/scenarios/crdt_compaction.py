"""Stories in which values that merge drop their history (R34); see ``stories``."""

from __future__ import annotations

from twisted_kvs.simulation.checks.crdts import SET
from twisted_kvs.simulation.faults.injector import Weather
from twisted_kvs.simulation.testbed import Scene, operation
from twisted_kvs.simulation.workloads.crdt_clients import Counting

from .replication import EXILE_S, HEARD_S, REPORTED_S

PULLED_S = 2.0
"""After this the replicas have the writes that a proxy has made alone."""


class Forgetting:
    """Lets nodes change a value while others compact it, or fold its writers."""

    def __init__(self, scene: Scene, weather: Weather, counting: Counting) -> None:
        self._scene, self._weather, self._counting = scene, weather, counting
        self._advance = scene.cluster.advance

    def _cut_off(self, node: int) -> None:
        self._weather.partition(1 << node % len(self._scene.names))

    def _delete(self, node: int, key: int) -> None:
        self._counting.ask(node, "DEL key", self._counting.key(key))

    @operation
    def split(self, node: int, draw: int) -> None:
        """Both sides of a short partition change values that they share."""
        self._counting.tally(draw)
        self._cut_off(node)
        for offset in range(1, 4):
            self._counting.tally(draw + offset)
        self._weather.heal()

    @operation
    def halve(self, node: int) -> None:
        """Each side of a partition removes the member of a set that the other keeps."""
        for name in "xy":
            self._counting.ask(node, f"SADD key {name}", SET)
        self._advance(HEARD_S)
        self._cut_off(node)
        for offset, name in enumerate("xy"):
            self._counting.ask(node + offset, f"SREM key {name}", SET)
        self._weather.heal()

    @operation
    def churn(self, key: int, times: int) -> None:
        """All nodes restart again and again, and a client counts each time."""
        for _ in range(times):
            for node in range(len(self._scene.names)):
                self._weather.restart(node)
            self._advance(HEARD_S)
            self._counting.add(0, key)
        self._advance(REPORTED_S)

    @operation
    def refold(self, node: int, key: int) -> None:
        """One side of a partition folds writers; the other one has just restarted."""
        self.churn(key, 2)
        self._cut_off(node)
        self._weather.restart(node)
        for offset in (0, 1, 1):
            self._counting.add(node + offset, key)
        self._weather.heal()

    @operation
    def recount(self, node: int, key: int) -> None:
        """One side of a partition deletes a value and goes on; the other one counts."""
        self._counting.add(node, key)
        self._cut_off(node)
        self._delete(node + 1, key)
        for offset, name in ((1, "y"), (1, "y"), (0, "x")):
            self._counting.add(node + offset, key, name)
        self._weather.heal()

    @operation
    def straggle(self, node: int, key: int) -> None:
        """A proxy that is cut off counts, and again after the value was deleted."""
        last = len(self._scene.names) - 1
        self._cut_off(last)
        self._counting.add(last, key)
        self._weather.heal()
        self._advance(PULLED_S)
        self._delete(node % last, key)
        self._advance(REPORTED_S)
        self._cut_off(last)
        self._counting.add(last, key, "y")
        self._weather.heal()

    @operation
    def banish(self, node: int, key: int) -> None:
        """A member is cut off and removed; it changes a value that others delete."""
        self._counting.add(node, key)
        self._advance(HEARD_S)
        self._cut_off(node)
        self._counting.add(node, key, "y")
        self._weather.view(node + 1, node)
        self._delete(node + 1, key)
        self._advance(self._scene.cluster.settings.leaving_s + EXILE_S)
        self._weather.heal()
        self._weather.join(node + 1, node)

    @operation
    def mourn(self, node: int, other: int) -> None:
        """Siblings empty each other while removals are kept for a dead member."""
        last = len(self._scene.names) - 1
        self._weather.kill(last)
        self._weather.view(other % last, last)
        self.halve(node % last)
        self._advance(self._scene.cluster.settings.leaving_s + EXILE_S)

    @operation
    def revert(self, node: int, key: int) -> None:
        """A node changes a value in its old backup that others have deleted."""
        self._counting.add(node, key)
        self._advance(HEARD_S)
        self._weather.backup(node)
        self._delete(node, key)
        self._advance(REPORTED_S)
        self._cut_off(node)
        self._weather.restore(node)
        self._counting.add(node, key, "y")
        self._weather.heal()
