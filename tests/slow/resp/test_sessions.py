"""Sessions: clients find what they have written, also at another node."""

from __future__ import annotations

from tests.support.resp.redis_case import RedisCase


class SessionTests(RedisCase):
    """Three replicas, and a proxy that asks one of them in turn."""

    def setUp(self) -> None:
        self.start(4, k=3)
        self.cluster.advance(2)

    def test_another_node(self) -> None:
        """A client that connects to another node at once finds its last write there."""
        for turn in range(40):
            line = self.connect(turn % 4)
            self.assertEqual(line.ask("SET", "k", turn), "OK")
            line.hang_up()
            other = self.connect((turn + 1 + turn // 4 % 3) % 4)
            self.assertEqual(other.ask("GET", "k"), str(turn).encode())
            other.hang_up()

    def test_a_lost_node(self) -> None:
        """
        A client finds its write after its node was killed, whichever command it sends
        first.
        """
        questions = (
            ("GET k", b"1"),
            ("MGET k", [b"1"]),
            ("EXISTS k", 1),
            ("KEYS *", [b"k"]),
            ("SCAN 0", [b"0", [b"k"]]),
            ("SET k 2 NX", None),
            ("DBSIZE", 1),
            ("RENAME k l", "OK"),
        )
        for number, (question, expected) in enumerate(questions):
            self.start(4, k=3)
            self.cluster.advance(2)
            self.assertEqual(self.connect(0).ask("SET", "k", "1"), "OK")
            self.cluster.kill(self.names[0])
            line = self.connect(1 + number % 3)
            self.assertEqual(line.ask(*question.split(), limit_s=3), expected, question)

    def test_pools(self) -> None:
        """
        What one connection has written, another one reads, also with ``READONLY`` at a
        replica that lacks the write.
        """
        writer, reader = self.connect(2), self.connect(2)
        writer.ask("SET", "k", "old")
        reader.ask("READONLY")
        self.assertEqual(reader.ask("GET", "k"), b"old")
        self.patch(self.node(0).replication.pushes, "_send_next", lambda *_: None)
        writer.ask("SET", "k", "new")
        self.assertNotEqual(
            self.node(2).replica.durable.vv, self.node(0).replica.durable.vv
        )
        self.assertEqual(reader.ask("GET", "k"), b"new")

    def test_a_token(self) -> None:
        """A client can take its session to a connection that was open before."""
        lines = [self.connect(at) for at in range(4)]
        for line in lines:
            line.ask("GET", "k")
        for turn in range(20):
            here, there = lines[turn % 4], lines[(turn + 1) % 4]
            here.ask("SET", "k", turn)
            token = here.ask("KVS.SESSION")
            assert isinstance(token, bytes)
            there.ask("KVS.SESSION", token)
            self.assertEqual(there.ask("GET", "k"), str(turn).encode())
        self.assert_refused(lines[0].ask("KVS.SESSION", "x"), "payload")

    def test_a_partition(self) -> None:
        """Every side answers, once it has a primary."""
        line = self.connect(0)
        line.ask("SET", "k", "1")
        self.cluster.network.partition(self.names[:1], self.names[1:])
        for at, value in ((0, "2"), (3, "3")):
            line = self.connect(at)
            self.assertEqual(line.ask("SET", "k", value, limit_s=4), "OK")
            self.assertEqual(line.ask("GET", "k", limit_s=1.1), value.encode())

    def test_writes_that_stay_away(self) -> None:
        """A lost write that one client has seen does not delay the others."""
        for at in (1, 3):
            self.start(4, k=3)
            self.cluster.advance(2)
            line = self.connect(at)
            line.ask("SET", "k", "old")
            self.cluster.advance(6)
            self.cluster.network.partition(self.names[:1], self.names[1:])
            there = self.connect(0)
            there.ask("SET", "k", "new")
            token = there.ask("KVS.SESSION")
            assert isinstance(token, bytes)
            # That machine is lost, with the only copy, and another takes its place.
            self.cluster.kill(self.names[0], keep_disk=False)
            self.simulation.injector.heal()
            self.cluster.start(self.names[:1], view=self.names)
            self.cluster.advance(3)
            self.assertEqual(line.ask("KVS.SESSION", token), 0)
            waits = []
            for _ in range(20):
                began = self.cluster.clock.seconds()
                self.assertEqual(line.ask("GET", "k"), b"old")
                waits.append(self.cluster.clock.seconds() - began)
                self.cluster.advance(0.1)
            self.assertLess(max(waits), 0.1)
