"""Commands by which clients and tools learn about the node and each other."""

from __future__ import annotations

from .redis_case import OneNodeCase, RedisCase


class ReportTests(OneNodeCase):
    """Tools get the answers that they need to begin."""

    def test_greetings(self) -> None:
        """A client chooses the version of the protocol, and gives itself a name."""
        self.assert_replies(
            ("PING", "PONG"),
            ("PING hi", b"hi"),
            ("ECHO hi", b"hi"),
            ("SELECT 0", "OK"),
            ("CLIENT SETNAME shop", "OK"),
            ("CLIENT GETNAME", b"shop"),
            ("CLIENT SETINFO LIB-NAME redis-py", "OK"),
            ("CLIENT NO-EVICT on", "OK"),
        )
        self.assert_refused(self.ask("SELECT", "1"), "there is only 0")
        self.assert_refused(self.ask("HELLO", "4"), "NOPROTO")
        self.assert_refused(self.ask("AUTH", "x"), "without any password")
        told = self.ask("HELLO", "3", "SETNAME", "cart")
        assert isinstance(told, dict)
        self.assertEqual((told[b"proto"], told[b"role"]), (3, b"master"))
        self.assertEqual(self.ask("GET", "none"), None)
        line = self.ask("CLIENT", "INFO")
        assert isinstance(line, bytes)
        self.assertIn(b"name=cart ", line)
        self.assertIn(b"lib-name=redis-py", line)
        self.connect()
        self.assertEqual(len(bytes(self.ask("CLIENT", "LIST")).splitlines()), 2)  # type: ignore[call-overload] # a text

    def test_node(self) -> None:
        """INFO, CONFIG, TIME, ROLE and COMMAND describe the node."""
        text = self.ask("INFO", "server")
        assert isinstance(text, bytes)
        self.assertIn(b"redis_version:", text)
        self.assertNotIn(b"# Clients", text)
        saved = self.ask("CONFIG", "GET", "append*")
        self.assertEqual(saved, [b"appendfsync", b"always", b"appendonly", b"yes"])
        self.assert_refused(self.ask("CONFIG", "SET", "maxmemory", "1"), "only CONFIG")
        seconds = self.cluster.wall_us(self.names[0]) // 1_000_000
        time = self.ask("TIME")
        assert isinstance(time, list)
        self.assertEqual(int(time[0]), seconds)
        self.assertEqual(self.ask("ROLE"), [b"master", 0, []])
        described = self.ask("COMMAND", "INFO", "get", "mset", "nonsense")
        assert isinstance(described, list)
        self.assertEqual(described[0][:6], [b"get", 2, ["readonly"], 1, 1, 1])
        self.assertEqual(described[1][:6], [b"mset", -3, ["write"], 1, -1, 2])
        self.assertIsNone(described[2])
        count, names = self.ask("COMMAND", "COUNT"), self.ask("COMMAND", "LIST")
        assert isinstance(names, list)
        self.assertEqual(count, len(names))

    def test_metrics(self) -> None:
        """Commands count as the requests of HTTP clients do."""
        for command in ("SET a 1", "GET a", "GET a", "GET b", "MSET a 1 b 2", "LPOP a"):
            self.ask(*command.split())
        kinds = self.port_of().state.requests.kinds
        found = {str(kind): each.statuses for kind, each in kinds.items()}
        self.assertEqual(found["get"], {200: 2, 404: 1, 503: 0})
        self.assertEqual(found["put"][200], 1)
        self.assertEqual(found["batch"][200], 1)
        self.assertEqual(found["other"], {400: 1})


class WaitTests(RedisCase):
    """WAIT says how many replicas have the writes of a node."""

    def test_wait(self) -> None:
        """It ends when there are enough, or when time is up."""
        self.start(4, k=3)
        self.cluster.advance(2)
        line = self.connect(0)
        line.ask("SET", "a", "1")
        self.assertEqual(line.ask("WAIT", 2, 1000), 2)
        self.cluster.network.partition(self.names[:1], self.names[1:])
        line.ask("SET", "a", "2")
        began = self.cluster.clock.seconds()
        self.assertEqual(line.ask("WAIT", 1, 300), 0)
        self.assertAlmostEqual(self.cluster.clock.seconds() - began, 0.3, places=2)
        self.assert_refused(line.ask("WAIT", "x", 1), "not an integer")
