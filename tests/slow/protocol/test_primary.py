"""R23, R38: one primary decides, also through restarts."""

from __future__ import annotations

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.written import play, play_at_sites
from tests.support.resp.order_case import FailoverCase
from twisted_kvs.core.messages.peer import Hello
from twisted_kvs.simulation.world.sites import Sites


class FarRestartTests(SynchronousTestCase):
    """Commands keep one order while nodes of several sites restart."""

    def test_restart_beside_a_stand_in(self) -> None:
        """A restarted replica finds a primary that stands in for a dead member."""
        history = (
            "kill node=n1; advance milliseconds=6000; stop node=n2; "
            "advance milliseconds=3000; start node=n2; advance milliseconds=1500"
        )
        simulation = play(history, nodes=4, k=3, sites=Sites("aabb", 140))
        dead, restarted, stand_in = simulation.names[1:]
        node = simulation.cluster.nodes[restarted]
        self.assertIn(dead, node.members.replicas())
        order = node.primary_order.of(node.settings.site)
        self.assertEqual(order.queue()[:1], [stand_in])

    def test_return_beside_a_stand_in(self) -> None:
        """A site's only replica takes over when its stand-in has stepped down."""
        history = "advance milliseconds=3000; kill node=n0; advance milliseconds=6000"
        simulation = play(history, nodes=2, k=1, sites=Sites("ab", 140))
        nodes, seen = simulation.cluster.nodes, []
        site = nodes[simulation.names[1]].members.sites.of(simulation.names[0])
        assert site
        nodes[simulation.names[1]].replication.takeover.of(site).advance()
        simulation.cluster.advance(1)
        simulation.injector.start(0)
        for _ in range(300):
            simulation.cluster.advance(0.01)
            orders = [nodes[name].primary_order.of(site) for name in simulation.names]
            seen.append([order.is_primary for order in orders])
        self.assertEqual((seen[0], seen[-1]), ([False, True], [True, False]))
        self.assertNotIn([True, True], seen)

    def test_order_through_restarts(self) -> None:
        """The primary of a site moves to another site and back, in one order."""
        play_at_sites("restart_site node=n1", Sites("abbb", 20), k=1)


class QueueTests(FailoverCase):
    """All nodes agree on the first replica of the failover order (R23)."""

    def test_an_overtaken_header(self) -> None:
        """A message from before a replica had its place does not take that away."""
        first, other = self.node(self.first), self.node(self.other)
        header = first.replication.messenger.header()
        early = msgspec.structs.replace(header, place=0, wall_us=header.wall_us - 10**7)
        self.cluster.wait(
            other.answer_peer(first.me, first.runtime.boot_id, Hello(early))
        )
        self.assertEqual(other.primary_order.queue()[0], first.me)

    def test_restart_while_a_stand_in_is_the_primary(self) -> None:
        """A restarted node finds a primary that stands in for a dead replica."""
        injector = self.start(4, k=2).injector
        injector.kill(0)
        self.cluster.advance(6)
        injector.restart(1)
        self.cluster.advance(6)
        self.assertEqual(self.primaries(), [2])
        injector.restart(3)
        line = self.connect(3)
        line.send("INCR", "n")
        self.cluster.advance(0.5)
        self.assertEqual(line.received(), [1])


class StopTests(FailoverCase):
    """A node that stops tells the members first, and logs no error (R38)."""

    def test_stop_with_a_full_disk(self) -> None:
        """A node whose last commit fails still waits until the members know."""
        node = self.node(self.first)
        self.cluster.network.faults.delay_s = 0.05, 0.05
        self.simulation.injector.full(self.first, True)
        self.lines[self.first].send("SET", "k", "v")
        self.assertTrue(self.cluster.advance(1, until=lambda: not node.replica.idle))
        self.cluster.wait(node.hand_over())
        self.assertTrue(node.committer.is_failing)
        self.assertNotIn(node.me, self.node(3).primary_order.queue())

    def test_stop_while_a_request_times_out(self) -> None:
        """The last request of a node may end in the tick of its timer."""
        keepalive = self.node(3).requests.routing.keepalive
        waiting = ensureDeferred(
            keepalive.wait(Deferred[None](), self.names[0], "id", silence_s=0.1)
        )
        stopping = waiting.addErrback(lambda _: keepalive.stop())
        self.cluster.advance(1)
        self.assertIsNone(self.successResultOf(stopping))
