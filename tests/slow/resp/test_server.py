"""Commands by which clients and tools learn about the node and each other."""

from __future__ import annotations

import re

from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.operators import key_counts
from twisted_kvs.requests.read import at_replica
from twisted_kvs.requests.store_reads import durable_reads
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient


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
        self.assert_refused(self.ask("SELECT", "16"), "DB index is out of range")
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

    def test_client_fields(self) -> None:
        """CLIENT INFO and LIST have all fields of Redis 7.0, which clients convert."""
        numbers = (
            b"id fd age idle db sub psub ssub multi qbuf qbuf-free argv-mem multi-mem "
            b"rbs rbp obl oll omem tot-mem redir resp"
        )
        for form in "INFO", "LIST":
            line = self.ask("CLIENT", form)
            assert isinstance(line, bytes)
            fields = dict(one.split(b"=") for one in line.split())
            for name in numbers.split():
                self.assertRegex(fields.get(name, name), rb"^-?[0-9]+$")
            for name in b"addr laddr name flags events cmd user".split():
                self.assertIn(name, fields)

    def test_client_types(self) -> None:
        """CLIENT LIST tells subscribers from other clients."""
        self.connect().ask("SUBSCRIBE", "news")
        self.connect()
        for kind, flags in (("pubsub", [b"P"]), ("master", [])):
            lines = self.ask("CLIENT", "LIST", "TYPE", kind)
            assert isinstance(lines, bytes)
            self.assertEqual(re.findall(rb" flags=(\w+)", lines), flags)
        self.assert_refused(self.ask("CLIENT", "LIST", "TYPE", "x"), "Unknown client")

    def test_node(self) -> None:
        """INFO, CONFIG, TIME, ROLE and COMMAND describe the node."""
        text = self.ask("INFO", "server")
        assert isinstance(text, bytes)
        self.assertIn(b"redis_version:", text)
        self.assertNotIn(b"# Clients", text)
        saved = self.ask("CONFIG", "GET", "append*")
        self.assertEqual(saved, [b"appendfsync", b"always", b"appendonly", b"yes"])
        self.assert_refused(self.ask("CONFIG", "SET", "maxmemory", "1"), "SET notify")
        for name, advice in (
            ("BGSAVE", "kvs export"),
            ("ACL", "kvs token"),
        ):
            self.assert_refused(self.ask(name), advice)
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
        self.assertEqual(count, sum([b"|" not in name for name in names]))

    def test_metrics(self) -> None:
        """Commands count as the requests of HTTP clients do."""
        for command in ("SET a 1", "GET a", "GET a", "GET b", "MSET a 1 b 2", "DUMP a"):
            self.ask(*command.split())
        kinds = self.port_of().state.requests.kinds
        found = {str(kind): each.statuses for kind, each in kinds.items()}
        self.assertEqual(found["get"], {200: 2, 404: 1, 503: 0})
        self.assertEqual(found["put"][200], 1)
        self.assertEqual(found["batch"][200], 1)
        self.assertEqual(found["other"], {400: 1})


def figures(line: SimulatedRedisClient, *sections: str) -> dict[str, str]:
    """Return the fields of INFO."""
    text = line.ask("INFO", *sections)
    assert isinstance(text, bytes), text
    return dict(one.split(":") for one in text.decode().splitlines() if ":" in one)


class FigureTests(RedisCase):
    """INFO has true figures."""

    def setUp(self) -> None:
        self.start(4, k=3)
        self.cluster.advance(2)

    def test_keys(self) -> None:
        """Every node counts the keys that have a value now, proxies too."""
        ask = self.connect().ask
        self.assertEqual(figures(self.connect(), "keyspace"), {})
        ask("MSET", "kept", 1, "deleted", 2)
        ask("DEL", "deleted")
        ask("SET", "expired", 1, "PX", 10)
        ask("SET", "expiring", 1, "EX", 100)
        self.cluster.advance(0.1)
        for at in range(4):
            found = figures(self.connect(at))["db0"]
            self.assertRegex(found, r"^keys=2,expires=1,avg_ttl=99\d\d\d$")

    def test_many_keys(self) -> None:
        """A proxy, too, knows the number of keys at once."""
        self.patch(key_counts, "LISTED_MAX", 10)
        line, ask = self.connect(3), self.connect().ask
        ask("MSET", *[word for number in range(200) for word in (number, "v")])
        self.cluster.network.faults.delay_s = 0.02, 0.02
        self.assertIn("keys=200,", figures(line)["db0"])
        ask("SET", "more", "v")
        self.assertIn("keys=201,", figures(line)["db0"])

    def test_replicas_without_counts(self) -> None:
        """The keys are listed seldom, and INFO does not wait."""
        self.patch(durable_reads, "COUNTS", None)
        self.patch(at_replica, "COUNTS", None)
        self.patch(key_counts, "LISTED_MAX", 10)
        line, ask = self.connect(3), self.connect().ask
        ask("MSET", *[word for number in range(200) for word in (number, "v")])
        self.cluster.network.faults.delay_s = 0.02, 0.02
        self.assertNotIn("db0", figures(line))
        self.cluster.advance(1)
        ask("SET", "more", "v")
        self.assertEqual(line.ask("DBSIZE"), 201)
        self.assertIn("keys=200,", figures(line)["db0"])
        self.cluster.advance(20)
        self.assertIn("keys=200,", figures(line)["db0"])
        self.cluster.advance(1)
        self.assertIn("keys=201,", figures(line)["db0"])

    def test_a_proxy_that_is_cut_off(self) -> None:
        """The proxy answers INFO with its last count of keys."""
        line = self.connect(3)
        line.ask("SET", "k", "v")
        self.assertIn("keys=1,", figures(line)["db0"])
        self.cluster.network.partition(self.names[:3], self.names[3:])
        for _ in range(3):
            self.assertIn("keys=1,", figures(line)["db0"])
            self.cluster.advance(2)

    def test_activity(self) -> None:
        """Hits, misses, subscribers and memory are those of the node."""
        line = self.connect()
        for command in ("SET a 1", "GET a", "GET a", "GET b"):
            line.ask(*command.split())
        self.connect().ask("SUBSCRIBE", "news")
        found = figures(line)
        expected = {
            "total_commands_processed": "5",
            "keyspace_hits": "2",
            "keyspace_misses": "1",
            "connected_clients": "2",
            "pubsub_clients": "1",
            "pubsub_channels": "1",
            "maxmemory_policy": "noeviction",
        }
        self.assertEqual({name: found[name] for name in expected}, expected)
        self.assertGreater(int(found["used_memory"]), 2**20)
        self.assertEqual(line.ask("LATENCY", "LATEST"), [])


class WaitTests(RedisCase):
    """WAIT says how many replicas have the writes of a node."""

    def test_wait(self) -> None:
        """WAIT ends when enough replicas have the writes, or when its time is up."""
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
