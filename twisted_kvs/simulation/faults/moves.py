"""
Members are moved to the end of the view, so that replicas change places (R16).

A move removes no member.  So it excuses nothing while another replica keeps its place.
"""

from __future__ import annotations

from twisted.python.failure import Failure

from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.errors import NotServing
from twisted_kvs.simulation.checks.monitor import ANSWER_S
from twisted_kvs.simulation.testbed import Scene, operation
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.workloads.clients import Clients

from .injector import Weather


class Moves:
    """An operator who moves members."""

    def __init__(self, scene: Scene, clients: Clients, weather: Weather) -> None:
        self._scene, self._clients, self._weather = scene, clients, weather
        self._cluster = scene.cluster
        self._asked = 0
        """Requests without an answer."""

    @operation
    def move(self, at: int, place: int) -> None:
        """An operator moves the member at some place of a node's view to the end."""
        process = self._scene.main(self._scene.at(at))
        if process is None or process.paused_at is not None:
            return
        node, events = process.node, self._scene.events
        view, asked = node.members.view, self._cluster.clock.seconds()
        if not view:
            return

        def answered(result: object) -> None:
            self._asked -= 1
            if not isinstance(result, Failure):
                events["moved"] += node.members.view != view
            elif not result.check(NotServing):
                self._weather.refused(result)
            self._weather.look_at_time(node, asked)

        self._asked += 1
        events["move asked"] += 1
        moved = view.order[place % len(view.order)]
        moving = self._scene.timeline.change_view(node, "last", moved)
        moving.addBoth(answered).addErrback(self._scene.failed)

    @operation
    def rotate(self, at: int, key: int, times: int) -> None:
        """The first replica is moved again and again, while clients go on."""
        for number in range(times):
            self._clients.tie(number, at + number, key)
            self.move(at, 0)
            self._clients.burst(number, at + number, key)
            self._finish()

    @operation
    def oust(self, alone: int, healed: bool) -> None:
        """
        A member that is cut off removes another one, which the others then move.

        :param healed: whether the partition ends just before the moves.
        """
        cluster, scene, weather = self._cluster, self._scene, self._weather
        cluster.advance(ANSWER_S)
        views = {node.members.view for node in cluster.nodes.values()}
        one, target = scene.at(alone), scene.at(alone + 1)
        if len(views) != 1 or cluster.twins or not {one, target} <= views.pop().members:
            return
        weather.partition(1 << scene.names.index(one))
        weather.view(alone, alone + 1)
        cluster.advance(ANSWER_S)
        remover = cluster.nodes.get(one)
        if healed:
            weather.heal()
        if remover is not None and remover.replica.idle:
            self._move_twice(alone + 1, remover.members.view)
        weather.heal()

    def _move_twice(self, at: int, theirs: View) -> None:
        """Move a node at its own request, with a greater n than that of one change."""
        name, nodes = self._scene.at(at), self._cluster.nodes
        for last in (False, True):
            if name in nodes and name in (order := nodes[name].members.view.order):
                self.move(at, order.index(name) if last else 0)
                self._finish()
        with checking("membership"):
            if name in nodes and not theirs.entries[name].present:
                self._scene.verdicts.judges("membership")
                entry = theirs.join(nodes[name].members.view).entries[name]
                assert not entry.present, f"a move has undone the removal of {name}"

    def _finish(self) -> None:
        self._cluster.advance(ANSWER_S, until=lambda: not self._asked)
