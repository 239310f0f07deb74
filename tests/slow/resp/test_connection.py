"""Connections: order, limits, bad input, and their end."""

from __future__ import annotations

from tests.support.memory_limits import patch_limits
from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.commands import meter
from twisted_kvs.limits.admission import PortState
from twisted_kvs.limits.connection_limit import OVER_LIMIT_MAX
from twisted_kvs.resp.connection.closing import FINISH_S
from twisted_kvs.resp.connection.connection import COMMAND_S, RedisConnection
from twisted_kvs.resp.connection.input_memory import OVERLOAD_WAIT_S
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
    encode_command,
)


class PipelineTests(OneNodeCase):
    """Clients may send commands without waiting for replies."""

    def test_order(self) -> None:
        """Each command sees what earlier ones have written, and replies keep order."""
        self.ask("GET", "a")
        commands = [
            *(("SET", "a", "1"), ("GET", "a"), ("SET", "a", "2"), ("SET", "b", "3")),
            *(("GET", "b"), ("NONSENSE",), ("GET", "a"), ("SET", "a", "4", "NX")),
            *(("DEL", "a"), ("GET", "a"), ("PING",)),
        ]
        self.line.write(b"".join(encode_command(*one) for one in commands))
        self.cluster.advance(0.5)
        replies = self.line.received()
        self.assertIsInstance(replies.pop(5), RefusedCommand)
        expected = ["OK", b"1", "OK", "OK", b"3", b"2", None, 1, None, "PONG"]
        self.assertEqual(replies, expected)

    def test_a_fault_in_the_middle(self) -> None:
        """Commands before a fault are executed, and their replies come before it."""
        self.ask("GET", "a")
        for bad, closes in (
            (encode_command("SET", "b", "x" * 2**25), False),
            (b"*x\r\n", True),
        ):
            self.line.write(
                encode_command("SET", "a", "1") + encode_command("GET", "b") + bad
            )
            self.cluster.advance(0.5)
            first, second, third = self.line.received()
            self.assertEqual((first, second), ("OK", None))
            self.assertIsInstance(third, RefusedCommand)
            self.assertEqual(self.line.closed, closes)

    def test_many(self) -> None:
        """Thousands of commands at once are answered."""
        self.ask("GET", "a")
        count = 3000
        data = [
            encode_command("SET", f"k{number}", "x") + encode_command("GET", "k1")
            for number in range(count)
        ]
        self.line.write(b"".join(data))
        self.cluster.advance(
            30, until=lambda: len(self.line.transport.value()) > 2 * count * 5
        )
        self.cluster.advance(1)
        self.assertEqual(
            self.line.received(), ["OK", None, *["OK", b"x"] * (count - 1)]
        )


class BadInputTests(OneNodeCase):
    """What is no command gets a clear error, and disturbs no other client."""

    def assert_ends(self, data: bytes, text: str) -> None:
        """Check that input gets an error, and ends its connection only."""
        line = self.connect()
        line.write(data)
        replies = line.received()
        self.assert_refused(replies[-1], text)
        self.assertTrue(line.closed)
        line.write(encode_command("SET", "late", "1"))
        self.assertEqual(self.ask("EXISTS", "late"), 0)

    def test_other_protocols(self) -> None:
        """A browser cannot be made to send commands, and TLS is named."""
        form = b"POST / HTTP/1.1\r\nHost: x\r\n\r\nSET late 1\r\n"
        self.assert_ends(form, "does not speak HTTP")
        self.assert_ends(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "does not speak HTTP")
        self.assert_ends(b"\x16\x03\x01\x02\x00", "does not speak TLS")
        self.assert_ends(b"*3000000000\r\n", "invalid multibulk length")

    def test_a_command_that_never_ends(self) -> None:
        """An incomplete command times out, but an idle connection does not."""
        line = self.connect()
        line.write(encode_command("GET", "a")[:-3])
        self.cluster.advance(COMMAND_S + 2)
        self.assert_refused(line.received()[0], "too slowly")
        self.assertEqual(self.ask("PING"), "PONG")

    def test_commands_in_pieces(self) -> None:
        """The time limit begins with each command, wherever the input is cut."""
        ping = encode_command("PING")
        self.cluster.advance(2 * COMMAND_S)
        self.line.write(ping[:5])
        for _ in range(int(COMMAND_S) + 5):
            self.cluster.advance(1)
            self.line.write(ping[5:] + ping[:5])
            self.assertEqual(self.line.received(), ["PONG"])

    def test_incomplete_commands_have_a_limit(self) -> None:
        """Memory for what clients have begun to send is limited."""
        lines = [self.connect() for _ in range(150)]
        for line in lines:
            line.write(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$3000000\r\n" + b"x" * 2_000_000)
        self.cluster.advance(FINISH_S + 0.1)
        refused = [line for line in lines if line.closed]
        self.assertGreater(len(refused), 10)
        self.assert_refused(refused[0].received()[0], "bytes for request bodies")
        for line in lines:
            line.hang_up()
        self.assertEqual(self.state().clients.body_bytes.used, 0)

    def state(self) -> PortState:
        """Return what the port counts."""
        return self.port_of(0).state


class LimitTests(OneNodeCase):
    """An overloaded node lets commands wait, and then refuses them."""

    def test_overload(self) -> None:
        """A short overload only delays a command; a long one refuses it."""
        requests = self.port_of(0).state.clients.requests
        requests.used += 10**6
        self.line.send("SET", "a", "1")
        self.cluster.advance(OVERLOAD_WAIT_S / 2)
        self.assertEqual(self.line.received(), [])
        requests.used -= 10**6
        self.cluster.advance(0.1)
        self.assertEqual(self.line.received(), ["OK"])
        requests.used += 10**6
        self.assert_refused(self.ask("SET", "a", "2"), "TRYAGAIN overloaded")
        requests.used -= 10**6
        self.assertEqual(self.ask("GET", "a"), b"1")

    def test_overload_in_a_transaction(self) -> None:
        """The commands of a transaction stay in it, and later ones outside."""
        requests = self.port_of(0).state.clients.requests
        requests.used += 10**6
        self.assertEqual(self.ask("MULTI"), "OK")
        self.assert_refused(self.ask("EXEC"), "EXECABORT")
        requests.used -= 10**6
        self.assertEqual(self.ask("SET", "a", "1"), "OK")

    def test_connections(self) -> None:
        """A new client replaces one that is idle; without any it is refused."""
        self.start(1, k=1, connections_max=16)
        self.cluster.advance(1)
        lines = [self.connect() for _ in range(16)]
        new = self.connect()
        self.assertEqual(new.ask("PING"), "PONG")
        self.assertEqual([line.closed for line in lines[:2]], [True, False])
        for line in lines[1:]:
            line.write(b"*1\r\n")
        new.write(b"*1\r\n")
        surplus = [self.connect() for _ in range(OVER_LIMIT_MAX + 1)]
        self.assert_refused(surplus[0].received()[0], "max number of clients")
        self.assertTrue(surplus[0].closed)

    def test_a_client_that_does_not_read(self) -> None:
        """A client's next commands wait until it reads its replies."""
        self.ask("SET", "a", "x" * 100_000)
        self.protocol().pauseProducing()
        self.line.write(encode_command("GET", "a") * 100)
        self.cluster.advance(1)
        self.assertEqual(self.line.received(), [])
        self.protocol().resumeProducing()
        self.cluster.advance(1)
        self.assertEqual(len(self.line.received()), 100)

    def test_a_lone_get_fills_the_socket(self) -> None:
        """The reply to a lone GET counts as unread until the client reads."""
        self.ask("SET", "a", "x" * 1000)
        protocol, unread = self.protocol(), self.port_of().state.answers
        self.patch(protocol.outbox, "_send", lambda _: protocol.pauseProducing())
        self.line.send("GET", "a")
        self.assertEqual(unread.used, len("$1000\r\n\r\n") + 1000)
        protocol.resumeProducing()
        self.assertEqual(unread.used, 0)

    def test_a_pipeline_before_any_read(self) -> None:
        """The node goes on reading, up to a limit; each later command gets an error."""
        pipeline = encode_command("SET", "a", "x" * 2**20) * 40
        for times, expected in ((1, "OK"), (3, "limit for a pipeline")):
            self.protocol().pauseProducing()
            for _ in range(times):
                self.line.write(pipeline)
                self.assertEqual(self.line.transport.producerState, "producing")
            self.assertFalse(self.line.closed)
            self.protocol().resumeProducing()
            self.cluster.advance(2)
            replies = self.line.received()
            self.assertEqual(len(replies), 40 * times)
            self.assertIn(expected, str(replies[-1]))
            self.assertEqual(self.port_of().state.clients.body_bytes.used, 0)
        self.assertTrue(self.line.closed)

    def test_values_that_are_named_again(self) -> None:
        """Each use of a value counts for the limit, in a transaction too."""
        self.patch(meter, "BYTES_MAX", 8000)
        patch_limits(self, reply_bytes=32_000)
        self.ask("SET", "a", "x" * 1000)
        self.assertEqual(self.ask("MGET", *["a"] * 30), [b"x" * 1000] * 30)
        self.assert_refused(self.ask("MGET", *["a"] * 33), "the limit for what one")
        self.assertEqual(self.ask("EXISTS", *["a"] * 33), 33)
        for command in ("GET a", "BITCOUNT a", "COPY a b REPLACE"):
            self.assert_replies(("MULTI", "OK"), *[(command, "QUEUED")] * 33)
            self.assert_refused(self.ask("EXEC"), "the limit for what one")
        self.assertEqual(self.ask("EXISTS", "b"), 0)
        parts = ["SELECT 1", "FLUSHDB", "SELECT 0", "GET a"] * 40
        self.assert_replies(("MULTI", "OK"), *[(one, "QUEUED") for one in parts])
        self.assert_refused(self.ask("EXEC"), "the limit for what one")

    def test_reports_in_a_transaction(self) -> None:
        """The replies of reports in a transaction have a limit, too."""
        patch_limits(self, reply_bytes=10_000)
        self.assert_replies(("MULTI", "OK"), *[("COMMAND", "QUEUED")] * 10)
        replies = self.ask("EXEC")
        assert isinstance(replies, list)
        self.assertIsInstance(replies[0], list)
        self.assert_refused(replies[-1], "the limit for what one")

    def protocol(self) -> RedisConnection:
        """Return the node's side of the connection."""
        protocol = self.line.protocol
        assert isinstance(protocol, RedisConnection)
        return protocol


class DiskTests(RedisCase):
    """A full disk stops writes only where no other node can take them."""

    def test_full_disk(self) -> None:
        """Another replica writes; a node that is alone refuses, and goes on reading."""
        self.start(2, k=2)
        self.cluster.advance(2)
        line = self.connect(0)
        self.assertEqual(line.ask("SET", "a", "1"), "OK")
        self.simulation.injector.full(0, True)
        for value in ("2", "3"):
            self.assertEqual(line.ask("SET", "a", value), "OK")
            self.assertEqual(line.ask("GET", "a"), value.encode())
        self.cluster.kill(self.names[1])
        self.cluster.advance(5)
        refused = [line.ask("SET", "a", "4") for _ in range(3)]
        self.assert_refused(refused[-1], "MISCONF")
        # It could not store what the other one has written.
        self.assertEqual(line.ask("GET", "a"), b"1")
        self.simulation.injector.full(0, False)
        self.cluster.advance(2)
        self.assertEqual(line.ask("SET", "a", "5"), "OK")


class EndTests(OneNodeCase):
    """Connections end when the client or the node wants that."""

    def test_quit(self) -> None:
        """QUIT gets its reply."""
        self.assertEqual(self.ask("QUIT"), "OK")
        self.assertTrue(self.line.closed)

    def send_and_close(
        self, *, only_its_side: bool, first: bytes = b""
    ) -> SimulatedRedisClient:
        """Let a new client send ten writes, and close before any reply."""
        line = self.connect()
        assert isinstance(line.protocol, RedisConnection)
        writes = [encode_command("SETEX", f"k{at}", 100, "x") for at in range(9)]
        line.write(
            (first or encode_command("SET", "k", "x")) + b"".join(writes) + b"*1\r\n"
        )
        if only_its_side:
            line.protocol.readConnectionLost()
        else:
            line.hang_up()
        return line

    def test_half_close(self) -> None:
        """A client that has closed its side gets all replies."""
        line = self.send_and_close(only_its_side=True)
        self.cluster.advance(1)
        self.assertEqual(line.received(), ["OK"] * 10)
        self.assertTrue(line.closed)

    def test_fire_and_forget(self) -> None:
        """What has arrived is executed, although the client is gone."""
        self.send_and_close(only_its_side=False)
        self.cluster.advance(1)
        self.assertEqual((self.ask("DBSIZE"), self.port_of().connections), (10, 1))

    def test_close_during_a_stall(self) -> None:
        """The writes run, although they have waited while the node stood still."""
        process = self.cluster.process(self.node(0))
        assert process is not None
        self.cluster.pause(process)
        self.cluster.advance(1.5)
        self.cluster.resume(process)
        row = encode_command("SETNX", "k", "x") + encode_command("PING")
        line = self.send_and_close(only_its_side=True, first=row)
        self.cluster.advance(0.5)
        self.assertEqual(line.received(), [1, "PONG", *["OK"] * 9])
        self.assertEqual(self.ask("DBSIZE"), 10)

    def test_draining(self) -> None:
        """A node that will stop closes connections between two transactions."""
        line, idle = self.connect(), self.connect()
        line.ask("WATCH", "a")
        self.port_of(0).state.drain()
        self.assertEqual(
            [line.ask("MULTI"), line.ask("SET", "a", "1")], ["OK", "QUEUED"]
        )
        self.assertEqual(line.ask("EXEC"), ["OK"])
        self.assertTrue(line.closed)
        self.assertFalse(idle.closed)
        self.assertEqual(idle.ask("GET", "a"), b"1")
        self.assertTrue(idle.closed)

    def test_new_client_during_a_drain(self) -> None:
        """
        A draining node answers a new client's greeting and first command, because a
        balancer may still send clients to it.
        """
        self.port_of(0).state.drain()
        line = self.connect()
        for greeting in ("HELLO 2", "CLIENT SETNAME new", "SELECT 1", "PING"):
            line.ask(*greeting.split())
            self.assertFalse(line.closed, greeting)
        self.assertEqual(line.ask("SET", "a", "1"), "OK")
        self.assertTrue(line.closed)

    def test_stopping(self) -> None:
        """A port that closes ends each connection when its client has all replies."""
        busy = self.connect()
        busy.write(encode_command("SET", "a", "1") + encode_command("PING"))
        closed = self.port_of(0).close(grace_s=1)
        self.cluster.advance(0.2)
        self.assertEqual(busy.received(), ["OK", "PONG"])
        for line in (busy, self.line):
            self.assertTrue(line.closed)
            line.hang_up()
        self.assertTrue(closed.called)

    def test_a_suspended_node(self) -> None:
        """A write that comes after a pause of the node is refused: it may be late."""
        self.start(2, k=1)
        self.cluster.advance(2)
        self.line = self.connect()
        self.ask = self.line.ask
        self.ask("SET", "a", "old")
        process = self.cluster.process(self.node(0))
        assert process is not None
        self.cluster.pause(process)
        self.cluster.advance(10)
        self.line.send("SET", "a", "late")
        self.cluster.resume(process)
        self.cluster.advance(1)
        self.assertEqual(self.connect().ask("GET", "a"), b"old")
        self.assertTrue(self.line.closed)
