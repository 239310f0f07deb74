"""What a client has sent runs as in Redis, whatever becomes of its connection."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import ensureDeferred

from tests.support.resp.connections import INCR, SLOW, side_of
from tests.support.resp.long_steps import SCRIPTS, LongStepCase, outcome, send_together
from tests.support.resp.order_case import OrderCase
from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.limits.deliveries import RESET_S
from twisted_kvs.limits.port import SUSPENDED_S
from twisted_kvs.resp.connection.connection import CLOSING
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)

SLEEP = encode_command("EVAL", SCRIPTS["SLEEP"], 0, 3)
REPLY_OFF, POP = encode_command("CLIENT", "REPLY", "OFF"), encode_command("LPOP", "q")


class SlowCommandTests(LongStepCase):
    """A client closes its connection while its command takes seconds."""

    def test_rest_of_the_pipeline(self) -> None:
        """The rest of the pipeline runs at the primary, another replica and a proxy."""
        transaction = encode_command("MULTI") + INCR + encode_command("EXEC")
        for at in 0, 1, 3:
            line = self.connect(at)
            line.write(REPLY_OFF + SLEEP + INCR * 20 + transaction)
            self.cluster.advance(2)
            line.hang_up()
            self.cluster.advance(3)
        self.assert_everywhere("GET n", b"63")

    def test_half_close(self) -> None:
        """A client that has only ended its input gets all replies, also to pops."""
        self.long.ask("RPUSH", "q", "a", "b")
        self.long.write(SLEEP + POP + INCR)
        side_of(self.long).readConnectionLost()
        self.cluster.advance(10)
        self.assertEqual(self.long.received(), [None, b"a", 1])
        self.assertTrue(self.long.closed)
        self.assert_everywhere("LRANGE q 0 -1", [b"b"])

    def test_equal_call(self) -> None:
        """
        A call that equals a running script of 3 s is a new call, even if that script's
        client has gone.
        """
        send_together(self.long, *SLOW)
        self.cluster.advance(2)
        self.long.hang_up()
        for at in 0, 1:
            self.lines[at].write(INCR)
            send_together(self.lines[at], *SLOW)
            self.cluster.advance(6)
            self.assertEqual(outcome(self.lines[at]), [at + 2, None])
        self.assert_everywhere("GET n", b"2")

    def test_retry_of_a_node(self) -> None:
        """A node's retry has the same request id, so the script runs once."""
        forwarder = self.node(3).requests.routing.forwarder
        try_replica, tries = forwarder.try_replica, []

        async def twice(*args: Any) -> object:
            tries.append(ensureDeferred(try_replica(*args)))
            return await try_replica(*args)

        patch = self.patch(forwarder, "try_replica", twice)
        send_together(self.long, "SLEEP 3", "INCR n")
        self.cluster.advance(10)
        patch.restore()
        self.assertEqual(outcome(self.long), [None, 1])
        self.assertEqual({one.called for one in tries}, {True})
        self.assert_everywhere("GET n", b"1")

    def test_orderly_stop(self) -> None:
        """A node that stops first runs what a client has sent before it closed."""
        self.long.write(SLEEP + INCR)
        self.long.hang_up()
        self.port_of(3).close(grace_s=1)
        self.cluster.advance(5)
        self.assertEqual(self.lines[0].ask("GET", "n"), b"1")


class PopTests(OneNodeCase):
    """A client pops, and closes its connection before the reply."""

    def setUp(self) -> None:
        super().setUp()
        self.ask("RPUSH", "q", "a", "b")

    def send(self, data: bytes) -> SimulatedRedisClient:
        line = self.connect()
        line.write(data)
        return line

    def assert_left(self, elements: list[bytes], count: bytes | None) -> None:
        self.cluster.advance(5)
        self.assertEqual(self.ask("LRANGE", "q", 0, -1), elements)
        self.assertEqual(self.ask("GET", "n"), count)
        self.assertEqual(self.port_of().connections, 1)

    def test_without_replies(self) -> None:
        """The element stays popped if the client has turned its replies off."""
        self.send(REPLY_OFF + POP + INCR).hang_up()
        self.assert_left([b"b"], b"1")

    def test_behind_a_pop_that_need_not_block(self) -> None:
        """The next commands run, and the element that the client missed returns."""
        self.send(encode_command("BLPOP", "q", 0) + INCR).hang_up()
        self.assert_left([b"a", b"b"], b"1")

    def test_behind_a_blocked_pop(self) -> None:
        """As in Redis, the commands behind a blocked one end with the connection."""
        self.send(encode_command("BLPOP", "empty", 0) + INCR).hang_up()
        self.assert_left([b"a", b"b"], None)

    def test_behind_a_balancer(self) -> None:
        """The reply takes two writes: a balancer accepts one for a gone client."""
        line = self.send(POP)
        side_of(line).readConnectionLost()
        self.cluster.advance(RESET_S / 2)
        self.assertEqual(line.transport.value(), b"$")
        self.cluster.advance(RESET_S)
        self.assertEqual(line.received(), [b"a"])

    def test_input_between_the_two_writes(self) -> None:
        """The node may see the close before the last command, whose reply must wait."""
        self.ask("SET", "k", "v")
        for first, replies in (POP, [b"a"]), (INCR + POP, [1, b"b"]):
            line = self.connect()
            line.ask("GET", "k")
            self.patch(side_of(line).outbox, "closed_by_peer", lambda: True)
            line.write(first)
            self.cluster.advance(RESET_S / 2)
            line.send("GET", "k")
            self.cluster.advance(RESET_S)
            self.assertEqual(line.received(), [*replies, b"v"])


class SuspensionTests(OneNodeCase):
    """The only node is suspended, so its clients cannot have written elsewhere."""

    def test_all_runs(self) -> None:
        """Waiting commands run afterwards, and connections stay open."""
        line = self.connect()
        line.write(INCR + encode_command("PING") + INCR)
        line.hang_up()
        self.simulation.injector.pause(0, 10_000)
        self.cluster.advance(12)
        self.assertEqual(self.ask("INCR", "n"), 3)


class SuspendedReplicaTests(OrderCase):
    """A node of a cluster is suspended, so its clients may have written elsewhere."""

    def test_lone_set_finds_the_suspension(self) -> None:
        """Its connection stays closed, so the SET neither runs nor gets a reply."""
        line = self.lines[1]
        self.assertEqual(line.ask("SET", "k", "old"), "OK")
        # The input arrives before the port's timer has noticed the suspension.
        self.port_of(1)._swept_at -= 2 * SUSPENDED_S
        line.send("SET", "k", "new")
        self.cluster.advance(1)
        self.assertEqual(line.received(), [])
        self.assertIs(side_of(line).phase, CLOSING)
        self.assertEqual(self.lines[0].ask("GET", "k"), b"old")
