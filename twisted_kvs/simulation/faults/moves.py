"""
Moves members to the end of the view, so that replicas and proxies change roles.

Such a move removes no member.  So it excuses no wrong answer while another replica
keeps its role.

Rule: R16, view.
"""

from __future__ import annotations

from twisted.python.failure import Failure

from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.errors import NotServing
from twisted_kvs.simulation.checks.monitor import ANSWER_S
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.workloads.clients import Clients

from .injector import FaultInjector


class Moves:
    """The operations that move members."""

    def __init__(
        self, testbed: Testbed, clients: Clients, injector: FaultInjector
    ) -> None:
        self._testbed, self._clients, self._injector = testbed, clients, injector
        self._cluster = testbed.cluster
        self._open_moves = 0
        """The number of unanswered moves."""

    @operation
    def move(self, at: int, place: int) -> None:
        """Move the member at index ``place`` of a node's view to the end."""
        if (process := self._testbed.awake(at)) is None:
            return
        node, events = process.node, self._testbed.events
        view, asked_at = node.members.view, self._cluster.clock.seconds()
        if not view:
            return

        def answered(result: object) -> None:
            self._open_moves -= 1
            if not isinstance(result, Failure):
                events["moved"] += node.members.view != view
            elif not result.check(NotServing):
                self._injector.refused(result)
            self._injector.check_answer_time(node, asked_at)

        self._open_moves += 1
        events["move asked"] += 1
        member = view.order[place % len(view.order)]
        moving = self._testbed.timeline.change_view(node, "last", member)
        moving.addBoth(answered).addErrback(self._testbed.failed)

    @operation
    def rotate(self, at: int, key: int, times: int) -> None:
        """
        Move the first replica to the end, repeatedly, while clients send requests.
        """
        for number in range(times):
            self._clients.write_at_same_time(number, at + number, key)
            self.move(at, 0)
            self._clients.concurrent_requests(number, at + number, key)
            self._finish()

    @operation
    def remove_and_move(self, alone: int, healed: bool) -> None:
        """
        Check that a move undoes no removal: a member that is cut off removes a second
        member, which the other members then move.

        :param healed: whether the partition ends just before the moves.
        """
        cluster, testbed, injector = self._cluster, self._testbed, self._injector
        cluster.advance(ANSWER_S)
        views = {node.members.view for node in cluster.nodes.values()}
        one, target = testbed.at(alone), testbed.at(alone + 1)
        if len(views) != 1 or cluster.twins or not {one, target} <= views.pop().members:
            return
        injector.partition(1 << testbed.names.index(one))
        injector.view(alone, alone + 1)
        cluster.advance(ANSWER_S)
        remover = cluster.nodes.get(one)
        if healed:
            injector.heal()
        if remover is not None and remover.replica.idle:
            self._move_twice(alone + 1, remover.members.view)
        injector.heal()

    def _move_twice(self, at: int, theirs: View) -> None:
        """
        The node ``at`` moves the first member and then itself, so that its entry in the
        view is newer than a single change.  If ``theirs`` has removed the node, the
        join of both views must still lack it.
        """
        name, nodes = self._testbed.at(at), self._cluster.nodes
        for last in (False, True):
            if name in nodes and name in (order := nodes[name].members.view.order):
                self.move(at, order.index(name) if last else 0)
                self._finish()
        with checking("membership"):
            if name in nodes and not theirs.entries[name].present:
                self._testbed.verdicts.count("membership")
                entry = theirs.join(nodes[name].members.view).entries[name]
                assert not entry.present, f"a move has undone the removal of {name}"

    def _finish(self) -> None:
        self._cluster.advance(ANSWER_S, until=lambda: not self._open_moves)
