"""R16: members are added and removed."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.names import A, B, C, D
from tests.support.resp.order_case import FailoverCase
from twisted_kvs.core.messages.forwards import Forward
from twisted_kvs.core.messages.peer import Refused
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.simulation.world.cluster import SimulatedCluster


class SeedJoinTests(SynchronousTestCase):
    """A node that was added and does not know it yet."""

    def test_node_without_a_view_takes_no_requests_of_members(self) -> None:
        """A write goes to no node that lacks the view: it could be removed."""
        cluster = SimulatedCluster(1)
        cluster.start_alone(C)
        forward = Forward(
            operation=Operation.PUT,
            writes=(Write("k", b"1"),),
            vector={},
            lamport=0,
            upto={},
            budget_ms=400,
        )
        answer = cluster.wait(cluster.nodes[C].answer_peer(A, 7, forward))
        self.assertIsInstance(answer, Refused)
        self.assertIsNone(cluster.client().get(C, "k"))

    def test_two_additions_at_once_tell_different_numbers(self) -> None:
        """Two nodes that are added at different members get different numbers."""
        cluster = SimulatedCluster(1, k=3)
        cluster.start([A, B])
        cluster.advance(3)
        adding = []
        for at, name in ((A, D), (B, C)):
            cluster.start_alone(name)
            adding.append(cluster.nodes[at].update_view("add", name))
        cluster.advance(1)
        numbers = [self.successResultOf(added).number for added in adding]
        self.assertEqual(numbers, [3, 2])


class ClosingTests(FailoverCase):
    """A removed node closes its Redis connections."""

    def test_slow_command(self) -> None:
        """The reply comes with the close, so the client sends nothing in vain."""
        line = self.lines[3]
        self.process(0).disk.delay_s = 2.5, 2.5
        line.send("INCR", "n")
        self.simulation.injector.view(1, 3)
        self.assertEqual(line.answer(limit_s=4), 1)
        self.assertTrue(line.closed)
