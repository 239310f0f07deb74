"""Large hashes, sets and sorted sets through the clients, exports and imports."""

from __future__ import annotations

import json
from decimal import Decimal
from math import inf
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import (
    AsyncInMemory,
    InMemory,
    MemoryClient,
    TwistedInMemory,
    World,
)
from twisted_kvs.cli.commands.conflicts import explain
from twisted_kvs.client import backup
from twisted_kvs.commands import collection_chunks, exported_parts, list_chunks
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.transfer.redis_format import as_commands

VALUES: dict[str, Any] = {
    "hash": {f"f{n}": f"v{n}" for n in range(400)},
    "set": sorted(f"m{n}" for n in range(400)),
    "zset": {"low": -inf} | {f"m{n:03}": n // 2 / 10 for n in range(399)},
}


class CollectionCase(SynchronousTestCase):
    """A client at a proxy, and a value of each kind that no read shows whole."""

    def setUp(self) -> None:
        self.patch(collection_chunks, "ITEMS_MAX", 300)
        self.patch(list_chunks, "CHUNK_ITEMS", 100)
        self.patch(exported_parts, "ITEMS_MAX", 300)
        self.patch(exported_parts, "CHUNK_ITEMS", 100)
        self.world = World()
        self.world.start(4)
        self.kvs = self.connect()
        self.kvs.set_fields("hash", VALUES["hash"])
        self.kvs.add_members("set", *VALUES["set"])
        self.kvs.set_scores("zset", VALUES["zset"])
        self.world.wait(lambda: False, 0.2)

    def connect(self, at: int = 3, **options: Any) -> MemoryClient:
        """Return a new client of a node."""
        client = MemoryClient(self.world, self.world.names[at], **options)
        self.addCleanup(client.close)
        return client


class ReadTests(CollectionCase):
    """No call passes off a part of a value as the whole."""

    def test_get(self) -> None:
        """All three clients get every item, and members in their order."""
        for kind in (InMemory, AsyncInMemory, TwistedInMemory):
            way = kind(self.world)
            client = way.connect(self.world.names[0])
            for key, value in VALUES.items():
                self.assertEqual(way.wait(client.get(key)), value)
            self.assertEqual(list(way.wait(client.get("zset"))), list(VALUES["zset"]))
            client.close()

    def test_like_a_small_value(self) -> None:
        """One binary content makes all words bytes, and scores are parsed as asked."""
        self.kvs.set_fields("hash", {"binary": b"\xff"})
        fields = {name.encode(): text.encode() for name, text in VALUES["hash"].items()}
        self.assertEqual(self.kvs.get("hash"), fields | {b"binary": b"\xff"})
        scores = self.connect(parse_number=Decimal).get("zset")
        self.assertEqual((scores["low"], scores["m002"]), (-inf, Decimal("0.1")))

    def test_members_and_scores(self) -> None:
        """They take several requests if the value is large."""
        scores = {f"m{n}": float(n) for n in range(10_001)}
        self.kvs.set_scores("large", scores)
        self.assertEqual([*self.kvs.scores("large").items()], [*scores.items()])
        self.kvs.add_members("set", *map(str, range(6000)))
        expected = {*VALUES["set"], *map(str, range(6000))}
        self.assertEqual(self.kvs.members("set"), expected)

    def test_only_the_length(self) -> None:
        """Listings and kvs why show only the length; an import refuses that line."""
        listed = self.kvs.ask("GET", "/v1/keys")["keys"]
        for key, fields in zip(VALUES, listed, strict=True):
            why = explain(self.kvs.ask("GET", f"/v1/versions/{key}"))
            self.assertIn(f"{key} of length 400", why)
            with self.assertRaisesRegex(BadRequest, "0 of 400 fields or members"):
                backup.load(self.kvs, [json.dumps(fields).encode()])


class BackupTests(CollectionCase):
    """A backup has whole values."""

    def test_there_and_back(self) -> None:
        """Items and TTLs return, and replace what the keys have got meanwhile."""
        self.patch(exported_parts, "ELEMENTS_MAX", 70)
        self.kvs.run(["SADD", "binary", b"\xff", *range(400)], ["EXPIRE", "hash", 900])
        before = {key: self.kvs.read(key) for key in [*VALUES, "binary"]}
        self.world.wait(lambda: False, 0.2)
        saved = list(backup.export(self.kvs))
        self.kvs.run(["HSET", "hash", "new", 1], ["SET", "set", "x"], ["DEL", "binary"])
        self.world.wait(lambda: False, 0.2)
        for at in (3, 1):
            self.assertEqual(backup.load(self.connect(at), saved).written, 4)
            self.world.wait(lambda: False, 0.2)
        for key, old in before.items():
            new = self.kvs.read(key)
            assert old is not None
            assert new is not None
            self.assertEqual((new.value, new.expires), (old.value, old.expires))

    def test_empty_pages(self) -> None:
        """An export goes on after pages whose items were all removed."""
        self.patch(exported_parts, "LEAVES_MAX", 1)
        self.kvs.remove_members("set", *VALUES["set"][3:])
        saved = list(backup.export(self.kvs, "set"))
        self.kvs.delete("set")
        backup.load(self.kvs, saved)
        self.assertEqual(self.kvs.get("set"), VALUES["set"][:3])

    def test_keep(self) -> None:
        """The first line decides for the whole value."""
        saved = list(backup.export(self.kvs))
        self.kvs.run(["DEL", "set", "hash"], ["SADD", "set", "mine"])
        backup.load(self.kvs, saved, only_new=True)
        self.assertEqual(self.kvs.get("set"), ["mine"])
        self.assertEqual(self.kvs.get("hash"), VALUES["hash"])

    def test_for_redis(self) -> None:
        """Only the first part of a value deletes its key."""
        commands = b"".join(as_commands(backup.export(self.kvs, "hash")))
        self.assertEqual(commands.count(b"\nDEL\r"), 1)
        self.assertEqual(commands.count(b"\r\nf"), 400)
        self.assertGreater(commands.count(b"\nHSET\r"), 1)
