"""
Clients send commands again by themselves after a closed connection, and after
``TRYAGAIN``.  A node does neither in a way that makes them repeat what has run.
"""

from __future__ import annotations

from tests.support.resp.connections import INCR, PING, SLOW, codes, side_of
from tests.support.resp.long_steps import LongStepCase, send_together
from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.resp.connection.closing import FINISH_S, QUIET_S
from twisted_kvs.simulation.world.redis_client import (
    encode_command,
)


class RefusalTests(RedisCase):
    """A node without a majority refuses some commands of a pipeline."""

    def test_tryagain(self) -> None:
        """A pipeline begins with ``TRYAGAIN`` only if none of it runs."""
        self.start(3, majority_keys=("lock:*",))
        self.cluster.advance(4)
        for name in self.names[1:]:
            self.cluster.kill(name)
        self.cluster.advance(6)
        line, get = self.connect(), encode_command("GET", "lock:a")
        for data, expected in (
            (get + INCR, ["BUSY", "1"]),
            (get + get, ["TRYAGAIN", "TRYAGAIN"]),
            (get + INCR[:3], ["BUSY"]),
        ):
            line.write(data)
            self.cluster.advance(9)
            self.assertEqual(codes(line.received()), expected)


class ClosingTests(OneNodeCase):
    """A connection does not close in the middle of a pipeline."""

    def test_pieces_in_a_drain(self) -> None:
        """A pipeline may arrive in pieces that end with a command."""
        self.port_of().state.drain()
        for _ in range(15):
            self.line.write(INCR)
            self.cluster.advance(QUIET_S / 2)
        self.cluster.advance(2 * QUIET_S)
        self.assertEqual(self.line.received(), list(range(1, 16)))
        self.assertTrue(self.line.closed)

    def test_new_connection(self) -> None:
        """A new connection closes at once, since none of its commands has run."""
        self.port_of().close(grace_s=1)
        self.assertTrue(self.connect().closed)

    def test_shared_connection(self) -> None:
        """A client that never stops sending gets the reply of all that has run."""
        self.ask("GET", "n")
        self.port_of().close(grace_s=1)
        for _ in range(90):
            self.line.write(INCR)
            self.cluster.advance(0.01)
        replies = self.line.received()
        self.assertTrue(self.line.closed)
        self.assertEqual(replies, list(range(1, len(replies) + 1)))
        self.ports.clear()
        self.assertEqual(self.connect().ask("GET", "n"), b"%d" % len(replies))

    def test_reader_in_a_drain(self) -> None:
        """A shared connection does not wait for its replies until the drain ends."""
        self.port_of().state.drain()
        for _ in range(40):
            self.line.send("GET", "a")
            self.cluster.advance(FINISH_S / 25)
        self.assertGreater(len(self.line.received()), 20)
        self.assertTrue(self.line.closed)

    def test_pop_is_held_back(self) -> None:
        """A worker that got the reply would send its next pipeline into the close."""
        self.ask("RPUSH", "jobs", "a")
        self.port_of().state.drain()
        self.line.send("RPOP", "jobs")
        self.cluster.advance(QUIET_S / 2)
        self.assertEqual(self.line.received(), [])
        self.assertEqual((self.line.answer(), self.line.closed), (b"a", True))
        self.cluster.advance(30)
        self.assertEqual(self.connect().ask("LLEN", "jobs"), 0)

    def test_blocked_in_a_pipeline(self) -> None:
        """The blocked command times out, so that the pipeline is complete."""
        self.line.write(INCR + encode_command("BRPOP", "jobs", 0))
        self.cluster.advance(1)
        self.port_of().close(grace_s=1)
        self.cluster.advance(0.5)
        self.assertEqual((self.line.received(), self.line.closed), ([1, None], True))

    def test_long_pipeline(self) -> None:
        """The rest of a pipeline gets errors, however late the client reads them."""
        side_of(self.line).pauseProducing()
        self.line.write(INCR * 10)
        self.port_of().close(grace_s=5)
        for _ in range(10):
            self.line.write(INCR * 200)
            self.cluster.advance(FINISH_S / 2)
        side_of(self.line).resumeProducing()
        self.cluster.advance(FINISH_S)
        self.assertEqual(codes(self.line.received()), ["TRYAGAIN"] * 2010)
        self.assertTrue(self.line.closed)

    def test_suspended(self) -> None:
        """After a pause of the node, the rest of a pipeline is answered."""
        self.line.write(INCR + PING + INCR)
        side_of(self.line).after_suspension()
        self.cluster.advance(0.5)
        self.assertEqual(codes(self.line.received()), ["1", "PONG", "TRYAGAIN"])
        self.assertTrue(self.line.closed)

    def test_no_memory(self) -> None:
        """The running command gets its own reply, and the next ones an error."""
        memory = self.port_of().state.clients.body_bytes
        memory.used += 2**40
        self.line.write(INCR + PING + encode_command("SET", "a", "x" * 2**20)[:-9])
        self.line.write(b"x" * 7 + b"\r\n" + INCR)
        self.cluster.advance(0.5)
        memory.used -= 2**40
        self.assertEqual(codes(self.line.received()), ["1", *["TRYAGAIN"] * 3])
        self.assertTrue(self.line.closed)


class CutOffTests(LongStepCase):
    """A node is told to stop at once while a command waits at the primary."""

    def test_unknown(self) -> None:
        """The client gets an error, since it would repeat the command after a close."""
        send_together(self.long, *SLOW)
        self.long.write(INCR)
        self.port_of(3).close(grace_s=1).addTimeout(1, self.cluster.clock)
        self.cluster.advance(1.1)
        self.assertEqual(codes(self.long.received()[-2:]), ["UNKNOWN", "TRYAGAIN"])
        self.assertTrue(self.long.closed)

    def test_large_pipeline(self) -> None:
        """The node reads the whole pipeline while the command waits."""
        send_together(self.long, *SLOW)
        self.long.write(INCR * 5000)
        self.port_of(3).close(grace_s=1).addTimeout(1, self.cluster.clock)
        self.cluster.advance(0.5)
        self.assertEqual(self.long.transport.producerState, "producing")
        self.long.write(INCR * 5000)
        self.cluster.advance(0.6)
        expected = ["UNKNOWN", *["TRYAGAIN"] * 10_000]
        self.assertEqual(codes(self.long.received()[3:]), expected)


class LongWaitTests(LongStepCase):
    """A pipeline waits behind a long step."""

    def test_input_is_read(self) -> None:
        """A balancer would close a connection whose input stays unread."""
        send_together(self.long, "SLEEP 9")
        self.long.write(encode_command("SET", "a", "x" * 100_000))
        self.cluster.advance(1)
        self.assertEqual(self.long.transport.producerState, "paused")
        self.cluster.advance(4)
        self.assertEqual(self.long.transport.producerState, "producing")

    def test_but_only_a_little(self) -> None:
        send_together(self.long, "SLEEP 9")
        most = 0
        for _ in range(80):
            while self.long.transport.producerState == "producing":
                self.long.write(encode_command("SET", "a", "x" * 60_000))
                most += 60_000
                self.assertLess(most, 1_000_000)
            self.cluster.advance(0.1)
        self.assertGreater(most, 500_000)
