"""Messages that clients publish (R36)."""

from __future__ import annotations

from itertools import pairwise

from tests.support.resp.redis_case import RedisCase
from tests.support.resp.sites_case import SitesCase
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.peer import Publish
from twisted_kvs.requests import pubsub
from twisted_kvs.resp.subscriptions import channels
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)

MIB = 2**20


def texts(line: SimulatedRedisClient) -> list[bytes]:
    """Return the texts of the messages that a subscriber has got since last asked."""
    return [message[-1] for message in line.received() if isinstance(message, list)]


class PublishCase(RedisCase):
    """Three replicas and a proxy."""

    def setUp(self) -> None:
        self.start(4, k=3)
        self.cluster.advance(2)

    def subscribed(
        self, at: int, name: str, command: str = "SUBSCRIBE"
    ) -> SimulatedRedisClient:
        """Return a client that has subscribed."""
        line = self.connect(at)
        told = line.ask(command, name)
        self.assertEqual(told, [command.lower().encode(), name.encode(), 1])
        return line


class DeliveryTests(PublishCase):
    """Subscribers hear what is published, whichever node they ask."""

    def test_all_nodes(self) -> None:
        """When PUBLISH returns their number, all subscribers have the message."""
        lines = [self.subscribed(at, "news") for at in range(4)]
        matching = self.subscribed(3, "n?w*", "PSUBSCRIBE")
        for at in range(4):
            text = b"\xff\r\n%d" % at
            self.assertEqual(self.connect(at).ask("PUBLISH", "news", text), 5)
            for line in lines:
                self.assertEqual(line.received(), [[b"message", b"news", text]])
            message = [b"pmessage", b"n?w*", b"news", text]
            self.assertEqual(matching.received(), [message])
        self.assertEqual(self.connect(1).ask("PUBLISH", "other", "x"), 0)

    def test_a_duplicate(self) -> None:
        """A batch that arrives again is not delivered again."""
        line, receiver = self.subscribed(1, "c"), self.node(1).pubsub
        answer = receiver.answer

        async def twice(sender: Name, boot_id: int, batch: Publish) -> object:
            await answer(sender, boot_id, batch)
            return await answer(sender, boot_id, batch)

        self.patch(receiver, "answer", twice)
        self.connect(0).ask("PUBLISH", "c", "once")
        self.assertEqual(texts(line), [b"once"])

    def test_a_pipeline(self) -> None:
        """
        The messages of a pipeline share their trips, and keep their place among the
        commands.
        """
        line, client = self.subscribed(3, "c"), self.connect(0)
        numbers = [b"%d" % number for number in range(300)]
        commands = [b"SET k v", *[b"PUBLISH c " + one for one in numbers]]
        commands += [b"PUBLISH c", b"PUBLISH c last", b"GET k"]
        client.write(b"".join([encode_command(*one.split()) for one in commands]))
        self.cluster.advance(0.05)
        *replies, error, count, value = client.received()
        self.assertEqual((replies, count, value), (["OK", *[1] * 300], 1, b"v"))
        self.assert_refused(error, "wrong number")
        self.assertEqual(texts(line), [*numbers, b"last"])

    def test_who_listens(self) -> None:
        """PUBSUB describes the subscribers at all nodes."""
        for at, name in enumerate(["a", "a", "ab", "c"]):
            self.subscribed(at, name)
            self.subscribed(at, f"{name}*", "PSUBSCRIBE")
        ask = self.connect(3).ask
        self.assertEqual(ask("PUBSUB", "CHANNELS"), [b"a", b"ab", b"c"])
        self.assertEqual(ask("PUBSUB", "CHANNELS", "a?"), [b"ab"])
        self.assertEqual(ask("PUBSUB", "NUMSUB", "a", "z"), [b"a", 2, b"z", 0])
        self.assertEqual((ask("PUBSUB", "NUMSUB"), ask("PUBSUB", "NUMPAT")), ([], 3))
        self.assert_refused(ask("PUBSUB", "NUMPAT", "x"), "PUBSUB HELP")
        self.patch(channels, "LISTED_BYTES_MAX", 1)
        self.assert_refused(ask("PUBSUB", "CHANNELS"), "ask with a pattern")

    def test_reserved_channels(self) -> None:
        """Clients cannot forge what only nodes say; similar names are free."""
        ask = self.connect().ask
        for name in ("__keyspace@0__:k", "__keyevent@3__:del", "+switch-master"):
            self.assert_refused(ask("PUBLISH", name, "x"), "reserved")
        for name in ("+4930123", "-1001", "__keys", ""):
            self.assertEqual(ask("PUBLISH", name, "x"), 0)

    def test_sizes(self) -> None:
        """A message may be as large as a value."""
        line, ask = self.subscribed(3, "c"), self.connect().ask
        self.assertEqual(ask("PUBLISH", "c", b"x" * MIB), 1)
        self.assertEqual(texts(line), [b"x" * MIB])
        self.assert_refused(ask("PUBLISH", "c", b"x" * (MIB + 1)), f"limit is {MIB}")
        self.assert_refused(ask("PUBLISH", "c" * 1025, "x"), "1024 bytes")

    def test_a_message_about_a_write(self) -> None:
        """
        A subscriber finds the announced write, even at a replica that got no push.
        """
        line, reader = self.subscribed(2, "changed"), self.connect(2)
        reader.ask("READONLY")
        self.assertIsNone(reader.ask("GET", "k"))
        self.cluster.network.cut(self.names[0], self.names[2])
        writer = self.connect(1)
        writer.ask("SET", "k", "new")
        writer.send("PUBLISH", "changed", "k")
        self.cluster.advance(1, until=lambda: bool(texts(line)))
        self.assertEqual(self.node(2).replica.antichains.durable("k"), ())
        self.assertEqual(reader.ask("GET", "k"), b"new")

    def test_subscribers_that_never_read(self) -> None:
        """
        Any number of stuck subscribers disturb neither publishers nor other clients.
        """
        stuck = [self.subscribed(0, "c") for _ in range(80)]
        for one in stuck:
            one.protocol.pauseProducing()
        line, ask = self.subscribed(0, "c"), self.connect(0).ask
        for number in range(10):
            self.assertIsInstance(ask("PUBLISH", "c", b"x" * MIB), int)
            self.assertEqual(ask("SET", "k", number), "OK")
        self.assertEqual(len(texts(line)), 10)
        self.assertTrue(all(one.closed for one in stuck))

    def test_a_full_queue(self) -> None:
        """A node that cannot keep up refuses messages rather than lose them."""
        self.patch(pubsub, "QUEUE_BYTES_MAX", 5000)
        line, senders = self.subscribed(1, "c"), [self.connect(0) for _ in range(20)]
        for sender in senders:
            sender.send("PUBLISH", "c", "x" * 1000)
        replies = [sender.answer() for sender in senders]
        self.assert_refused(replies[-1], "TRYAGAIN overloaded")
        self.assertEqual(len(texts(line)), replies.count(1))


class TransactionTests(PublishCase):
    """PUBLISH between MULTI and EXEC."""

    def test_after_the_writes(self) -> None:
        """The message follows all writes of the transaction, also later ones."""
        line, client = self.subscribed(0, "c"), self.connect(3)
        for command in ("MULTI", "PUBLISH c one", "SET k v", "PUBLISH c two"):
            client.ask(*command.split())
        self.assertEqual(texts(line), [])
        client.send("EXEC")
        self.cluster.advance(1, until=lambda: b"one" in line.transport.value())
        self.assertTrue(self.node(0).replica.antichains.durable("k"))
        self.assertEqual(client.answer(), [1, "OK", 1])
        self.assertEqual(texts(line), [b"one", b"two"])

    def test_watch_fails(self) -> None:
        """Nothing is published."""
        line, client = self.subscribed(0, "c"), self.connect(1)
        for command in ("WATCH k", "SET k other", "MULTI", "PUBLISH c x"):
            client.ask(*command.split())
        self.assertIsNone(client.ask("EXEC"))
        self.cluster.advance(1)
        self.assertEqual(texts(line), [])

    def test_a_refused_message(self) -> None:
        """Nothing is written."""
        ask = self.connect().ask
        for command in ("MULTI", "SET k v", "PUBLISH +switch-master x"):
            ask(*command.split())
        self.assert_refused(ask("EXEC"), "EXECABORT")
        self.assertIsNone(ask("GET", "k"))

    def test_many_messages(self) -> None:
        """The messages of a transaction share their trips to the other nodes."""
        line, client = self.subscribed(3, "c"), self.connect(0)
        client.ask("MULTI")
        for number in range(300):
            client.ask("PUBLISH", "c", number)
        self.assertEqual(client.ask("EXEC", limit_s=0.02), [1] * 300)
        self.assertEqual(texts(line), [b"%d" % number for number in range(300)])


class FaultTests(PublishCase):
    """Messages may be lost, but never repeated or reordered."""

    def test_a_partition(self) -> None:
        """Each side goes on; one message waits for the other side, none is kept."""
        near, far = self.subscribed(2, "c"), self.subscribed(0, "c")
        ask = self.connect(3).ask
        self.cluster.network.partition(self.names[:2], self.names[2:])
        self.assertEqual(ask("PUBLISH", "c", "1", limit_s=0.45), 1)
        for _ in range(20):
            self.assertEqual(ask("PUBLISH", "c", "2", limit_s=0.01), 1)
            self.cluster.advance(0.5)
        self.assertEqual(ask("PUBSUB", "NUMSUB", "c"), [b"c", 1])
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assertEqual(ask("PUBLISH", "c", "3"), 2)
        self.assertEqual((len(texts(near)), texts(far)), (22, [b"3"]))

    def test_a_bad_network(self) -> None:
        """With loss, copies, delays and cuts each publisher's numbers only grow."""
        lines = [self.subscribed(at, "c") for at in range(4)]
        senders = [self.connect(at) for at in range(4)]
        network = self.cluster.network
        faults = network.faults
        faults.loss, faults.duplicate, faults.reorder = 0.01, 0.3, 0.3
        for number in range(400):
            if number % 100 == 30:
                network.cut(*network.rng.sample(self.names, 2))
                # Longer than a sender waits, so that its next batch overtakes.
                faults.delay_s = 0.001, 3.0
            elif number % 100 == 50:
                network.heal()
                faults.delay_s = 0.001, 0.002
            for at, sender in enumerate(senders):
                sender.send("PUBLISH", "c", f"{at} {number}")
            self.cluster.advance(0.1)
        self.cluster.advance(20)
        lost = 0
        for here, line in enumerate(lines):
            heard = [tuple(map(int, text.split())) for text in texts(line)]
            for at in range(4):
                numbers = [number for sender, number in heard if sender == at]
                self.assertTrue(all(a < b for a, b in pairwise(numbers)), numbers)
                self.assertGreaterEqual(len(numbers), 400 if at == here else 100)
                lost += 400 - len(numbers)
        self.assertGreater(lost, 0)

    def test_a_restart(self) -> None:
        """The messages of a restarted node are heard, although it counts anew."""
        line = self.subscribed(0, "c")
        for text in ("a", "b"):
            self.assertEqual(self.connect(1).ask("PUBLISH", "c", text), 1)
            self.simulation.injector.restart(1)
            self.cluster.advance(2)
        self.assertEqual(texts(line), [b"a", b"b"])


class FarTests(SitesCase):
    """Nodes are far apart, and have no ``KVS_SITE``."""

    def burst(self) -> list[SimulatedRedisClient]:
        self.spread("ab", 300, named=False)
        self.lines[1].ask("SUBSCRIBE", "c")
        senders = [self.connect(0) for _ in range(60)]
        for line in senders:
            line.send("PUBLISH", "c", b"x" * 200_000)
        return senders

    def test_burst(self) -> None:
        """PUBLISH counts a far subscriber, although other messages wait before it."""
        senders = self.burst()
        self.cluster.advance(25)
        self.assertEqual([line.answer() for line in senders], [1] * 60)
        self.assertEqual(len(texts(self.lines[1])), 60)

    def test_cut_in_burst(self) -> None:
        """All publishers stop waiting when the member stops answering."""
        senders = self.burst()
        self.cluster.advance(3)
        self.simulation.injector.partition(1)
        self.cluster.advance(2)
        self.assertEqual([line.received() for line in senders[20:]], [[0]] * 40)
