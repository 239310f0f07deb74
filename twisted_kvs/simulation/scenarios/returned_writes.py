"""A story of a write that is given up and returns (R28); see ``stories``."""

from __future__ import annotations

from twisted_kvs.simulation.faults.injector import Weather
from twisted_kvs.simulation.testbed import Scene, operation
from twisted_kvs.simulation.workloads.clients import Clients

from .replication import EXILE_S, REPORTED_S


class Returns:
    """A removed node returns with a write that a client has deleted elsewhere."""

    def __init__(self, scene: Scene, clients: Clients, weather: Weather) -> None:
        """Prepare the story about these clients and faults."""
        self.cluster, self.names = scene.cluster, scene.names
        self.clients = clients
        self.weather = weather

    @operation
    def revenant(self, node: int, key: int) -> None:
        """
        A client deletes a value whose only copy is at a member that is cut off (H27).

        That member is removed, and returns after the others have given the value up.
        """
        clients, weather, settings = self.clients, self.weather, self.cluster.settings
        weather.partition(1 << node % len(self.names))
        for ask, at in ((clients.put, node), (clients.delete, node + 1)):
            clients.until_answered(clients.sessions[0])
            ask(0, at, key)
        weather.view(node + 1, node)
        self.cluster.advance(settings.leaving_s + settings.lost_after_s + EXILE_S)
        weather.heal()
        weather.join(node + 1, node)
        self.cluster.advance(REPORTED_S)
        clients.get(0, node + 1, key)
