"""Keyspace notifications."""

from __future__ import annotations

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.resp.connection import connection
from twisted_kvs.resp.subscriptions import channels
from twisted_kvs.resp.subscriptions.channels import CHANNELS_MAX
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient

KEYS, EVENTS = "__keyspace@0__:", "__keyevent@0__:"


class ChannelTests(RedisCase):
    """Clients hear of changes, whichever node they ask."""

    def setUp(self) -> None:
        self.start(4, k=3)
        self.cluster.advance(2)

    def subscribed(
        self, at: int, *names: str, command: str = "SUBSCRIBE"
    ) -> SimulatedRedisClient:
        """Return a client that has subscribed."""
        line = self.connect(at)
        for number, name in enumerate(names):
            reply = line.ask(command, name)
            expected = [command.lower().encode(), name.encode(), number + 1]
            self.assertEqual(reply, expected)
        return line

    def test_all_nodes(self) -> None:
        """A change at one node is told at each of them, proxies included."""
        lines = [self.subscribed(at, f"{KEYS}cart", f"{EVENTS}del") for at in range(4)]
        for at in range(4):
            client = self.connect(at)
            client.ask("MSET", "cart", at, "other", at)
            self.cluster.advance(1)
            client.ask("DEL", "cart")
            self.cluster.advance(1)
            for line in lines:
                self.assertEqual(
                    line.received()[-3:],
                    [
                        [b"message", KEYS.encode() + b"cart", b"set"],
                        [b"message", KEYS.encode() + b"cart", b"del"],
                        [b"message", EVENTS.encode() + b"del", b"cart"],
                    ],
                )

    def test_patterns(self) -> None:
        """A pattern names many keys."""
        line = self.subscribed(0, f"{KEYS}cart/*", command="PSUBSCRIBE")
        other = self.connect(0)
        other.ask("MSET", "cart/1", "a", "car", "b")
        self.cluster.advance(1)
        name = f"{KEYS}cart/1".encode()
        pattern = f"{KEYS}cart/*".encode()
        self.assertEqual(line.received(), [[b"pmessage", pattern, name, b"set"]])
        self.assert_refused(line.ask("GET", "a"), "only (P|S)SUBSCRIBE")
        self.assertEqual(line.ask("PING"), [b"pong", b""])
        self.assertEqual(line.ask("PUNSUBSCRIBE"), [b"punsubscribe", pattern, 0])
        self.assertEqual(line.ask("GET", "car"), b"b")
        self.assertEqual(line.ask("UNSUBSCRIBE"), [b"unsubscribe", None, 0])

    def test_a_partition(self) -> None:
        """A client hears of what was written on the other side when that is back."""
        line = self.subscribed(0, f"{KEYS}k")
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.connect(1).ask("SET", "k", "1", limit_s=4)
        self.cluster.advance(5)
        self.assertEqual(line.received(), [])
        self.simulation.injector.heal()
        self.cluster.advance(5)
        message = [b"message", f"{KEYS}k".encode(), b"set"]
        self.assertIn(message, line.received())

    def test_refused(self) -> None:
        """Too many channels are an error, and then the client joins none of them."""
        line = self.connect(0)
        names = [f"{KEYS}{number}" for number in range(CHANNELS_MAX + 1)]
        self.assert_refused(line.ask("SUBSCRIBE", *names), f"limit is {CHANNELS_MAX}")
        self.assert_refused(line.ask("SUBSCRIBE", names[0], "n" * 1025), "1024 bytes")
        self.assertEqual(line.ask("PING"), "PONG")
        self.patch(channels, "PATTERNS_MAX", 2)
        self.subscribed(0, *names[:2], command="PSUBSCRIBE")
        self.assert_refused(line.ask("PSUBSCRIBE", names[2]), "2 patterns for a node")
        self.subscribed(0, names[1], command="PSUBSCRIBE")

    def test_a_subscriber_that_does_not_read(self) -> None:
        """The node disconnects the subscriber before its messages take much memory."""
        self.patch(connection, "MESSAGES_BYTES_MAX", 2000)
        line = self.subscribed(0, f"{KEYS}*", command="PSUBSCRIBE")
        line.protocol.pauseProducing()
        writer = self.connect(0)
        for number in range(20):
            self.assertFalse(line.closed)
            writer.ask("MSET", *range(10 * number, 10 * number + 10))
            self.cluster.advance(0.2)
            if line.closed:
                break
        self.assertTrue(line.closed)

    def test_a_client_that_leaves_at_once(self) -> None:
        """No subscription stays if a client closes while its proxy still subscribes."""
        line, port = self.connect(3), self.port_of(3)
        line.send("SUBSCRIBE", f"{KEYS}k")
        line.hang_up()
        self.cluster.advance(1)
        self.assertEqual((port.state.streams.used, len(port.shared.channels)), (0, 0))

    def test_streams(self) -> None:
        """Subscribers count as streams, and leave nothing behind."""
        port = self.port_of(0)
        lines = [self.subscribed(0, f"{KEYS}k", f"{KEYS}l") for _ in range(3)]
        self.assertEqual(port.state.streams.used, 3)
        lines[0].ask("UNSUBSCRIBE", f"{KEYS}k")
        lines[1].ask("RESET")
        self.assertEqual(port.state.streams.used, 2)
        for line in lines:
            line.hang_up()
        self.assertEqual((port.state.streams.used, len(port.shared.channels)), (0, 0))
