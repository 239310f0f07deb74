"""The TTLs of hash fields through the client, ``kvs``, exports and imports."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import MemoryClient, World
from tests.support.web.backup_case import line
from twisted_kvs.cli.commands.conflicts import explain
from twisted_kvs.cli.commands.keys import key_fields
from twisted_kvs.client import backup
from twisted_kvs.commands import collection_chunks, list_chunks
from twisted_kvs.transfer.backups.index import indexed
from twisted_kvs.transfer.redis_format import as_commands

LATE_MS, LATE = 4000000000001, "4000000000.001000"
HASH = {"kind": "hash", "value": {"a": "1"}}


class TravelTests(SynchronousTestCase):
    """A small hash, and one that no read shows whole; their field ``0`` has a TTL."""

    def setUp(self) -> None:
        self.patch(collection_chunks, "ITEMS_MAX", 300)
        self.patch(list_chunks, "CHUNK_ITEMS", 100)
        world = World()
        world.start(1)
        self.kvs = MemoryClient(world, world.names)
        self.addCleanup(self.kvs.close)
        for key, count in ("small", 2), ("large", 400):
            self.kvs.run(["HSET", key, *range(2 * count)])
            self.kvs.run(["HPEXPIREAT", key, LATE_MS, "FIELDS", 1, 0])

    def check(self, name: str | bytes) -> None:
        for key in "small", "large":
            found = self.kvs.read(key)
            assert found is not None
            self.assertEqual((found.field_expires, found.expires), ({name: LATE}, None))
            self.assertIn(name, found.value)
            fields = key_fields(self.kvs, key, found)
            self.assertLess(fields["field_expires"].keys(), fields["value"].keys())

    def test_backup(self) -> None:
        """Reads name fields as the value does, and a restore brings the TTLs back."""
        for name in "0", b"0":
            self.check(name)
            saved = list(backup.export(self.kvs))
            self.kvs.run(["DEL", "small", "large"])
            backup.load(self.kvs, saved)
            self.check(name)
            for key in "small", "large":
                self.kvs.set_fields(key, {"binary": b"\xff"})

    def test_shown(self) -> None:
        """``kvs why`` names the TTLs, and an export for Redis sets them."""
        said = explain(self.kvs.ask("GET", "/v1/versions/small"))
        self.assertIn('field "0" expires 2096-10-02 07:06:40 UTC', said)
        words = b"".join(as_commands(backup.export(self.kvs))).split()
        self.assertEqual(words.count(b"HPEXPIREAT"), 2)
        self.assertEqual(words.count(b"%d" % LATE_MS), 2)


class LineTests(SynchronousTestCase):
    """What an import does with lines before it sends them."""

    def test_index(self) -> None:
        """After a restore, a hash is not missed if all its fields have expired."""
        ending = HASH | {"field_expires": {"a": "50"}}
        lines = [line("ends", **ending), line("ends", **ending, offset=1)]
        lines += line("stays", **HASH), line("stays", **ending, offset=1)
        with indexed(lines) as index:
            self.assertEqual([index.missing(x, restored=True) for x in (1, 99)], [2, 1])
