"""Stories in which a node that lacks writes is asked to renew a value (R31)."""

from __future__ import annotations

from twisted_kvs.simulation.faults.injector import Weather
from twisted_kvs.simulation.testbed import Scene, operation
from twisted_kvs.simulation.workloads.redis_races import Racing

FORGOTTEN_S = 12.0
"""After this a healthy cluster has compacted a delete."""


class Renewing:
    """Lets Redis clients renew values at nodes that are cut off."""

    def __init__(self, scene: Scene, weather: Weather, racing: Racing) -> None:
        self._scene, self._weather, self._racing = scene, weather, racing

    @operation
    def logout(self, node: int, key: int) -> None:
        """A client deletes a value, and renews it at a node that is cut off."""
        ask = self._racing.ask
        ask(node + 1, "SET key value", key)
        self._weather.partition(1 << node % len(self._scene.names))
        ask(node + 1, "DEL key", key)
        self._carry(node + 1, node)
        ask(node, "EXPIRE key life", key)

    @operation
    def latch(self, node: int, key: int) -> None:
        """A client that knows writes of the other side takes a lock with a TTL."""
        ask = self._racing.ask
        self._weather.partition(1 << node % len(self._scene.names))
        ask(node + 1, "SET key value", key + 1)
        self._carry(node + 1, node)
        ask(node, "SET key value", key)
        ask(node, "EXPIRE key life", key)

    def _carry(self, node: int, other: int) -> None:
        """Give the clients of another node the session of those of a node."""
        session = self._racing.ask(node, "KVS.SESSION", 0)
        if isinstance(session, bytes):
            self._racing.ask(other, f"KVS.SESSION {session.decode()}", 0)

    @operation
    def leftover(self, node: int, key: int) -> None:
        """A proxy that is cut off has a value whose delete was compacted."""
        ask, last = self._racing.ask, len(self._scene.names) - 1
        self._weather.partition(1 << last)
        ask(last, "SET key value", key)
        self._weather.heal()
        self._scene.cluster.advance(4)
        ask(node % last, "DEL key", key)
        self._scene.cluster.advance(FORGOTTEN_S)
        self._weather.partition(1 << last)
        ask(last, "EXPIRE key life", key)
