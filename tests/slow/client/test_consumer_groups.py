"""Consumer groups in exports and imports."""

from __future__ import annotations

import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import MemoryClient, World
from tests.support.transfer.foreign_exports import EXPORTS
from twisted_kvs.client import backup
from twisted_kvs.commands.sequences import consumer_group, group_chunks
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import KVSError

ODD = b"\xff:\0"


class GroupBackupTests(SynchronousTestCase):
    """A client at a proxy; a part has three consumers and three pending entries."""

    def setUp(self) -> None:
        self.patch(group_chunks, "PART_MAX", 3)
        self.patch(consumer_group, "HEAD_ITEMS_MAX", 8)
        self.world = World()
        self.world.start(4)
        self.kvs = MemoryClient(self.world, self.world.names[3])
        self.addCleanup(self.kvs.close)

    def ask(self, *words: Any) -> Any:
        """Run one command."""
        return self.kvs.run(words)[0]

    def add(self, first: int, stop: int) -> None:
        """Add entries with these numbers as their ids."""
        self.kvs.run(*[("XADD", "s", n, "f", "v") for n in range(first, stop)])

    def read(self, who: str | bytes, count: int, group: str | bytes = "g") -> list[str]:
        """Return the ids of new entries."""
        words = "GROUP", group, who, "COUNT", count, "STREAMS", "s", ">"
        [[_, entries]] = self.ask("XREADGROUP", *words) or [["s", []]]
        return [one[0] for one in entries]

    def state(self, key: str) -> object:
        """Return the last id, the entries and the groups of a stream."""
        found = self.ask("XINFO", "STREAM", key, "FULL", "COUNT", 0)
        return found[7], found[-3], found[-1]

    def test_there_and_back(self) -> None:
        """Groups return with their consumers and pending entries, names and times."""
        self.add(1, 61)
        for name, last in ("g", 0), ("", 7), (ODD, 9), ("later", 500):
            self.ask("XGROUP", "CREATE", "s", name, last)
        for who in (ODD, *"abcdefg"):
            self.read(who, 2)
        self.read("a", 1, ODD)
        self.kvs.run(["XACK", "s", "g", 3], ["XDEL", "s", 4, 60])
        for name in "gh":
            self.ask("XGROUP", "CREATE", "empty", name, "$", "MKSTREAM")
        before = self.state("s"), self.state("empty")
        saved = list(backup.export(self.kvs))
        self.kvs.run(["DEL", "s", "empty"])
        for only_new in True, False:
            self.assertEqual(backup.load(self.kvs, saved, only_new=only_new).written, 2)
            self.assertEqual((self.state("s"), self.state("empty")), before)

    def test_idle_consumer_of_0_5_0(self) -> None:
        """
        An import accepts the -1.0 that 0.5.0 wrote for a consumer without any entry.
        """
        saved = (EXPORTS / "idle-consumer-0.5.0.ndjson").read_bytes()
        self.assertIn(b",-1.0]", saved)
        backup.load(self.kvs, [saved])
        [consumer] = self.ask("XINFO", "CONSUMERS", "jobs", "workers")
        self.assertEqual((consumer[1], consumer[-1]), ("idle", -1))
        self.assertEqual(self.ask("LLEN", "queue"), 100)

    def test_incremental_backup(self) -> None:
        """
        An incremental backup has those changes of a consumer group that leave the head
        of its stream alone.
        """
        self.add(1, 21)
        self.ask("XGROUP", "CREATE", "s", "g", 0)
        self.read("a", 20)
        for change in "XACK s g 20", "XCLAIM s g a 0 19", "XGROUP CREATECONSUMER s g b":
            self.world.wait(lambda: False, 1)
            saved = list(backup.export(self.kvs))
            self.ask(*change.split())
            before = self.state("s")
            since = json.loads(saved[-1].splitlines()[-1])["checkpoint"]
            backup.load(self.kvs, [*saved, *backup.export(self.kvs, since=since)])
            self.assertEqual(self.state("s"), before)

    def test_busy_consumers(self) -> None:
        """The copy delivers or has pending every entry that was not acknowledged."""
        self.add(1, 1001)
        self.add(1001, 1101)
        self.ask("XGROUP", "CREATE", "s", "g", 1080)
        self.read("first", 10)
        saved, acked, top = [], set(), 1101
        for step, piece in enumerate(backup.export(self.kvs)):
            saved.append(piece)
            self.add(top, top := top + 2)
            got = self.read(f"worker {step}", 6)
            self.ask("XCLAIM", "s", "g", f"late {step}", 0, 1090)
            self.ask("XACK", "s", "g", got[0])
            acked.add(got[0])
        backup.load(self.kvs, saved)
        pending = self.ask("XPENDING", "s", "g", "-", "+", 99)
        consumers = {one[1] for one in self.ask("XINFO", "CONSUMERS", "s", "g")}
        self.assertLessEqual({one[1] for one in pending}, consumers)
        self.add(1101, 1102)
        kept = {one[0] for one in pending} | {*self.read("new", 99)} | acked
        self.assertLessEqual({f"{n}-0" for n in range(1081, 1102)}, kept)

    def test_ids_beyond_the_copy(self) -> None:
        """A group of the copy gets the entries that only the copy has."""
        self.add(1, 3)
        self.ask("XGROUP", "CREATE", "s", "g", 0)
        saved: list[bytes] = []
        for piece in backup.export(self.kvs):
            if not saved:
                self.add(3, 9)
                self.read("a", 9)
            saved.append(piece)
        backup.load(self.kvs, saved)
        self.add(3, 4)
        self.assertEqual(self.read("a", 9), ["1-0", "2-0", "3-0"])

    def test_a_late_entry(self) -> None:
        """The copy delivers an entry that has arrived behind the last delivered id."""
        cluster, names = self.world.cluster, [*map(Name, self.world.names)]
        self.ask("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
        self.world.wait(lambda: False, 1)
        cluster.network.partition([names[2]], [*names[:2], names[3]])
        alone = MemoryClient(self.world, names[2])
        self.addCleanup(alone.close)
        self.world.wait(lambda: False, 5)
        [late] = alone.run(["XADD", "s", "*", "f", "v"])
        self.world.wait(lambda: False, 0.1)
        delivered = self.ask("XADD", "s", "*", "f", "v")
        self.assertEqual(self.read("a", 9), [delivered])
        cluster.network.heal()
        self.world.wait(lambda: False, 5)
        backup.load(self.kvs, list(backup.export(self.kvs)))
        self.assertEqual(self.ask("XPENDING", "s", "g")[:2], [1, delivered])
        self.assertEqual(self.read("a", 9), [late, delivered])

    def test_the_feed_lacks_groups(self) -> None:
        """A load refuses its line, unless the stream has no groups."""
        self.add(1, 3)
        self.assertNotIn(b"group", b"".join(backup.export(self.kvs)))
        line = {"key": "s", "kind": "stream", "value": [], "group_count": 1}
        with self.assertRaisesRegex(KVSError, "kvs export copies them"):
            backup.load(self.kvs, [json.dumps(line).encode()])

    def test_malformed_lines(self) -> None:
        """The error says what is wrong, and nothing is written."""
        good = {"name": "g", "last_delivered_id": "1-0"}
        line: dict[str, object] = {
            "key": "s",
            "kind": "stream",
            "value": [],
            "last_id": "1-0",
        }
        faults: list[tuple[dict[str, object], str]] = [
            ({"name": 1}, "$.group.name"),
            ({"name": "n" * 1025}, "the limit is 1024"),
            ({"name": "n" * 2**22}, "group has 4194"),
            ({"last_delivered_id": "$"}, "an id in group"),
            ({"entries_read": 2**63}, "$.group.entries_read"),
            ({"consumers": [["a", -1, 0]]}, "$.group.consumers[0][1]"),
            ({"pending": [["x", "a", 0, 1]]}, "an id in group"),
            ({"pending": [["1-0", "a", 0, 1]] * 251}, "length <= 250"),
        ]
        lines = [(line | {"group": good | more}, why) for more, why in faults]
        lines.append(({"key": "s", "value": 1, "group": good}, "only a stream"))
        for bad, why in lines:
            with self.assertRaises(KVSError) as caught:
                backup.load(self.kvs, [json.dumps(bad).encode()])
            self.assertIn(why, str(caught.exception))
        self.assertIsNone(self.kvs.get("s"))
