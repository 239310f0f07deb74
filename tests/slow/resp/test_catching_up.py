"""A node that lacks the data tells no Redis client that a key is missing (R15)."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import ensureDeferred

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.messages.peer import Exchange, Hello, Standing

REPLIES: dict[str, object] = {
    "GET text": b"old",
    "EXISTS text": 1,
    "HGET hash field": b"old",
    "KEYS tex*": [b"text"],
    "INCR number": 8,
    "DEL other": 1,
}


class CatchingUpTests(RedisCase):
    """The first node has the only copy, or one of several."""

    def begin(self, nodes: int, k: int) -> None:
        """Start a cluster that has the keys of ``REPLIES``."""
        self.start(nodes, k)
        self.cluster.advance(2)
        line = self.connect(0)
        line.ask("MSET", "text", "old", "other", "old", "number", 7)
        line.ask("HSET", "hash", "field", "old")
        self.cluster.advance(1)

    def hold_copies(self, *nodes: int) -> Callable[[], None]:
        """Let these nodes receive no data until the returned function is called."""
        receivers = [self.node(at).replication.delta_receiver for at in nodes]
        patches = [self.patch(one, "may_take", lambda *_: False) for one in receivers]

        def release() -> None:
            for patch in patches:
                patch.restore()

        return release

    def assert_waits(
        self, at: int, seconds: float, release: Callable[[], object]
    ) -> None:
        """Check that commands get no reply for a while, and then the right one."""
        lines = {command: self.connect(at) for command in REPLIES}
        for command, line in lines.items():
            line.send(*command.split())
        self.cluster.advance(seconds)
        self.assertEqual(
            [line.received() for line in lines.values()], [[]] * len(lines)
        )
        release()
        replies = {command: line.answer(limit_s=3) for command, line in lines.items()}
        self.assertEqual(replies, REPLIES)

    def test_last_replica_is_removed_or_moved(self) -> None:
        """Clients of its successor and of a proxy wait until the data is copied."""
        for kind in ("remove", "last"):
            for at in (1, 2):
                self.begin(3, k=1)
                release = self.hold_copies(1)
                self.change_view(2, kind, self.names[0], force=True)
                self.assert_waits(at, 4, release)

    def test_delta_asked_for_before_a_promotion(self) -> None:
        """Only a transfer that a new replica has begun as one ends its catch-up."""
        self.begin(3, k=2)
        self.hold_copies(2)
        standing, now = self.node(2).replication.standing, self.node(2).runtime.now
        as_a_proxy = now()
        self.cluster.advance(0.01)
        self.change_view(2, "remove", self.names[0])
        standing.delta_applied(self.names[1], Standing.SERVING, as_a_proxy)
        self.assertFalse(standing.serves)
        standing.delta_applied(self.names[1], Standing.SERVING, now())
        self.assertTrue(standing.serves)

    def miss_a_write(self) -> None:
        """Cut the second node off, write at the first, and let the second lag."""
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.assertEqual(self.connect(0).ask("SET", "text", "new"), "OK")
        self.node(1).replication.standing.begin_catch_up()
        self.cluster.advance(0.5)

    def assert_catches_up(self) -> None:
        """Check that the second node serves only when it has the write it missed."""
        standing = self.node(1).replication.standing
        self.assertFalse(self.cluster.advance(0.2, until=lambda: standing.serves))
        self.cluster.network.heal()
        self.assertTrue(self.cluster.advance(5, until=lambda: standing.serves))
        self.assertEqual(self.connect(1).ask("GET", "text"), b"new")

    def test_late_hello(self) -> None:
        """Equal digests that a replica has not asked for do not end its catch-up."""
        self.begin(2, k=2)
        hello = Hello(self.node(0).replication.messenger.header())
        self.miss_a_write()
        self.node(1).replication.peer_vectors.learn_hello(self.names[0], hello)
        self.assert_catches_up()

    def test_late_delta(self) -> None:
        """A delta that a replica has not asked for does not end its catch-up."""
        self.begin(2, k=2)
        peer, name = self.node(0), self.names[1]
        exchange = Exchange(
            header=peer.replication.messenger.header(),
            vectors=peer.replication.messenger.vectors(name),
            delta=peer.replication.delta_sender.make(name, {}, one_part=True),
        )
        self.miss_a_write()
        answering = self.node(1).replication.gossip.answer_exchange(peer.me, exchange)
        self.cluster.wait(ensureDeferred(answering))
        self.assert_catches_up()

    def test_all_replicas_are_removed(self) -> None:
        """The new ones do not take each other's empty stores for the data."""
        self.begin(4, k=2)
        release = self.hold_copies(2, 3)
        for name in self.names[:2]:
            self.change_view(3, "remove", name, force=True)
        self.assert_waits(3, 4, release)

    def test_copy_takes_long(self) -> None:
        """A Redis client gets an error at last, an HTTP client a flagged answer."""
        self.begin(2, k=1)
        self.hold_copies(1)
        self.change_view(1, "remove", self.names[0], force=True)
        reply = self.connect(1).ask("GET", "text", limit_s=12)
        self.assert_refused(reply, "TRYAGAIN this node has not caught up")
        self.assertIsNone(self.client().get(self.names[1], "text"))

    def test_replica_refuses(self) -> None:
        """A proxy waits for as long as its replica answers."""
        self.begin(2, k=1)
        busy = self.patch(self.node(0).replication.standing, "level", Standing.LAGGING)
        self.patch(self.node(0).replication.standing, "_settle_standing", lambda: None)
        line = self.connect(1)
        line.send("GET", "text")
        self.cluster.advance(2)
        self.assertEqual(line.received(), [])
        busy.restore()
        self.assertEqual(line.answer(), b"old")

    def test_replicas_stall(self) -> None:
        """A proxy does not take replicas that are slow for a partition."""
        self.begin(4, k=3)
        for at in range(3):
            self.simulation.injector.pause(at, 2000)
        line = self.connect(3)
        self.assertEqual(line.ask("GET", "text", limit_s=3), b"old")

    def test_proxy_stalls(self) -> None:
        """A proxy does not take its own stall for the death of the replicas."""
        self.begin(4, k=3)
        process = self.cluster.process(self.node(3))
        assert process is not None
        line = self.connect(3)
        self.assertEqual(line.ask("GET", "text"), b"old")
        # The command is being retried when the stall begins.
        self.simulation.injector.partition(1 << 3)
        line.send("GET", "text")
        self.cluster.advance(1)
        self.cluster.pause(process)
        self.cluster.advance(4)
        self.simulation.injector.heal()
        self.cluster.resume(process)
        self.assertEqual(line.answer(), b"old")

    def test_no_node_with_the_data_is_reached(self) -> None:
        """The node answers from its own store once it believes the others dead."""
        for k in (1, 2, 3):
            self.begin(k + 1, k=k)
            self.simulation.injector.partition(1 << k)
            self.assertIsNone(self.connect(k).ask("GET", "text", limit_s=4))
            self.assertEqual(self.connect(k).ask("INCR", "fresh", limit_s=1), 1)
