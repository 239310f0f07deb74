"""A backup of today goes into each earlier release, as far as that can hold it."""

from __future__ import annotations

import json

from tests.resp.libraries import library
from twisted_kvs.client import Client

from .commands import CommandCase
from .harness import MIB, free_names, start_all
from .redis_contents import connect
from .redis_servers import RedisServersCase, converse
from .released import ReleasedCase, unpack_commit

SESSIONS = {f"session/{n}": f"user {n}" for n in range(100)} | {"page": "x" * MIB}
LARGE = {"wide", "film"}
SEQUENCES = {"jobs", "log"}
OF_REDIS = {"hash", "hits", "cached", "k" * 300}
"""CRDTs, and names that only Redis clients have."""


class RollBackTests(CommandCase, ReleasedCase, RedisServersCase):
    """The steps of "Roll back" in the manual, with today's ``kvs``."""

    def unpack(self, commit: str) -> None:
        """Take the program of a release from the repository's history."""
        self.released = unpack_commit(commit, self.directory)

    def roll_back(self, left_out: set[str]) -> Client:
        """Export all kinds of values, and import them into the released program."""
        new, old = free_names(2)
        [port] = self.prepare_nodes([new])
        start_all(self.nodes)
        self.environ = {}
        with connect(*port) as redis, connect(*port, 3) as other:
            redis.mset(
                SESSIONS
                | {"k" * 300: 1, "film": b"\xff" * 16 * MIB, "wide": "small at first"}
            )
            self.kvs("export", "--node", new, "--output", "monday")
            redis.delete("wide")
            redis.hset("wide", mapping=dict.fromkeys(range(10_001), 1))
            redis.hset("hash", "field", 1)
            redis.incr("hits")
            redis.rpush("jobs", *range(1500))
            for n in range(1, 41):
                redis.xadd("log", {"n": n}, f"{n}-0")
            redis.xadd("log", {"n": 0}, "99-0")
            redis.xdel("log", "99-0")
            for group in "gh":
                redis.xgroup_create("log", group, "0")
                redis.xreadgroup(group, "ann", {"log": ">"}, count=3)
                redis.xgroup_createconsumer("log", group, "idle")
            other.set("cached", 1)
        self.kvs("export", "--node", new, "--since", "monday", "--output", "tuesday")
        self.start_released(self.node(old))
        files = "monday", "tuesday"
        status = 5 if left_out else 0
        counts = self.kvs("import", "--node", old, "--json", *files, status=status)
        named = {line.split("'")[1] for line in self.said.splitlines() if "'" in line}
        self.assertEqual(named, left_out and left_out | {"log"}, self.said)
        self.assertEqual(json.loads(counts).get("left_out", 0), len(left_out))
        client = Client(old, timeout_s=60)
        self.addCleanup(client.close)
        self.assertTrue(all(client.get(key) == x for key, x in SESSIONS.items()))
        self.assertEqual(client.read("wide") is None, "wide" in left_out)
        return client

    def test_functions(self) -> None:
        """Release 0.6.0 gets the keys, and the import names the library."""
        self.unpack("3a046080")
        new, old = free_names(2)
        [port], self.environ = self.start_nodes([new]), {}
        converse(port, [["FUNCTION", "LOAD", library("f")], ["SET", "k", "v"]])
        self.kvs("export", "--node", new, "--output", "monday")
        self.start_released(self.node(old))
        self.kvs("import", "--node", old, "monday", status=5)
        self.assertIn("left out the library f", self.said)
        self.assertIn(b'"key":"k"', self.kvs("export", "--node", old))

    def test_last_release(self) -> None:
        """Nothing is left out."""
        client = self.roll_back(set())
        sizes = client.run(["HLEN", "wide"], ["LLEN", "jobs"], ["STRLEN", "film"])
        self.assertEqual(sizes, [10_001, 1500, 16 * MIB])
        self.assertEqual(client.run(["XACK", "log", "g", "1-0", "3-0", "4-0"]), [2])

    def test_0_4_0(self) -> None:
        """Only very large values and consumer groups are left out."""
        self.unpack("a040a2ce")
        client = self.roll_back(LARGE)
        self.assertIn("the consumer groups of 'log'", self.said)
        self.assertEqual(client.run(["LLEN", "jobs"], ["XLEN", "log"]), [1500, 40])
        self.assertEqual(client.run(["XADD", "log", "99-*", "n", 1]), ["99-1"])

    def test_0_3_0(self) -> None:
        """Lists and streams are left out, too."""
        self.unpack("dced758")
        self.assertEqual(self.roll_back(LARGE | SEQUENCES).get("hash"), {"field": "1"})

    def test_0_2_0(self) -> None:
        """Only the plain values of HTTP clients arrive."""
        self.unpack("f83236a")
        self.roll_back(LARGE | SEQUENCES | OF_REDIS)

    def test_0_1_0(self) -> None:
        """The first release, whose status names no protocol version, gets the same."""
        self.unpack("2acbddf")
        self.roll_back(LARGE | SEQUENCES | OF_REDIS)
