"""The primary is restarted in order, removed or moved while clients race (R38)."""

from __future__ import annotations

from twisted_kvs.simulation.testbed import Scene, operation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.workloads.redis_races import Racing

from .injector import Weather
from .moves import Moves
from .quiet_periods import Lulls


class Handovers:
    """An operator who changes the primary of a cluster that has had time to settle."""

    def __init__(
        self,
        scene: Scene,
        clients: Clients,
        weather: Weather,
        *,
        racing: Racing,
        moves: Moves,
        lulls: Lulls,
    ) -> None:
        self._scene, self._clients, self._weather = scene, clients, weather
        self._racing, self._moves, self._lulls = racing, moves, lulls

    @operation
    def restart_primary(self, draw: int, drains: bool) -> None:
        """The primary is stopped in order and started again, as in a rolling update."""

        def race_again() -> None:
            # The first race may end before the successor has taken over.
            if drains:
                self._race(draw)

        primary = self._begin_race(draw)
        self._weather.stop_during(primary, race_again, drains=drains)
        self._weather.start(primary)
        self._end_race(draw)

    @operation
    def remove_primary(self, at: int, draw: int) -> None:
        """An operator removes the primary at some node, and adds it again."""
        primary = self._begin_race(draw)
        self._weather.view(at, primary)
        self._end_race(draw)
        self._weather.join(primary + 1, primary)

    @operation
    def move_primary(self, at: int, draw: int) -> None:
        """An operator moves the primary to the end of the view."""
        name = self._scene.at(self._begin_race(draw))
        node = self._scene.cluster.nodes.get(self._scene.at(at))
        if node is not None and name in node.members.view.order:
            self._moves.move(at, node.members.view.order.index(name))
        self._end_race(draw)

    def _begin_race(self, draw: int) -> int:
        """Let Redis and HTTP clients begin to race; return the primary, or any node."""
        self._racing.finish()
        self._lulls.lull()
        self._race(draw)
        nodes, names = self._scene.cluster.nodes, self._scene.names
        leading = [n for n in names if n in nodes and nodes[n].primary_order.is_primary]
        return names.index(leading[0]) if leading else draw

    def _race(self, draw: int) -> None:
        if draw % 2:
            self._racing.script(draw, apart=True)
        else:
            self._racing.race(draw, 0, apart=True)
        self._clients.contest(0, draw)

    def _end_race(self, draw: int) -> None:
        self._clients.contest(0, draw + 1)
        self._racing.finish()
