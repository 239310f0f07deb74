"""No call of a client takes a part of a value, or a node's ignorance, for the whole."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

from click.testing import CliRunner
from twisted.internet.defer import ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.client import promises
from tests.support.client.memory import (
    AsyncInMemory,
    InMemory,
    MemoryClient,
    TwistedInMemory,
    World,
)
from twisted_kvs.cli.main import main
from twisted_kvs.client import BadRequest, NoReplicaReached, Omitted
from twisted_kvs.client.protocol import merging, reading
from twisted_kvs.client.protocol.sequences import ElementPages
from twisted_kvs.client.protocol.session import Actions
from twisted_kvs.commands import list_chunks
from twisted_kvs.core.causality import Name
from twisted_kvs.core.payload import EMPTY_PAYLOAD

JOBS = [f"job {n}" for n in range(50)]
OTHERS = [f"other {n}" for n in range(45)]


class _WithNodes(SynchronousTestCase):
    def setUp(self) -> None:
        self.world = World()
        self.world.start(4)
        self.kvs, self.other = self.connect(3), self.connect(0)

    def connect(self, at: int, **options: Any) -> MemoryClient:
        client = MemoryClient(self.world, self.world.names[at], **options)
        self.addCleanup(client.close)
        return client


class LargeValueTests(_WithNodes):
    """A list of three pages, of which listings have only the length."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(list_chunks, "ELEMENTS_MAX", 20)
        self.kvs.run(["RPUSH", "q", *JOBS])

    def after_page(self, change: Callable[[], object], times: int = 1) -> None:
        """Let another client change something after each of the next pages."""
        real, left = ElementPages.next, iter(range(times))

        def read(pages: ElementPages) -> Actions[list[Any]]:
            page = yield from real(pages)
            if next(left, None) is not None:
                change()
                self.world.wait(lambda: False, 0.1)
            return page

        self.patch(ElementPages, "next", read)

    def apart(self, *changes: Callable[[], object]) -> None:
        """Make changes while the two clients are on different sides of a partition."""
        network, [first, *others] = (
            self.world.cluster.network,
            map(Name, self.world.names),
        )
        self.world.wait(lambda: False, 0.2)
        network.partition([first], others)
        self.world.wait(lambda: False, 6)
        for change in changes:
            change()
        network.heal()
        self.world.wait(lambda: False, 6)

    def test_listings_and_mirrors(self) -> None:
        for kind in (InMemory, AsyncInMemory, TwistedInMemory):
            way = kind(self.world)
            client = way.connect(self.world.names[0], payload=self.kvs.payload)
            self.assertEqual(way.wait(client.get_many(["q", "none"])), {"q": JOBS})
            listed = promises.listed(way, client, method="items")
            self.assertEqual(listed, [("q", JOBS)])
            self.assertEqual(way.wait(client.versions("q")).versions[0].value, JOBS)
            client.close()
        with self.kvs.mirror() as mirror:
            self.assertEqual(mirror["q"], JOBS)

    def test_deleted_during_a_read(self) -> None:
        self.after_page(lambda: self.other.delete("q"))
        self.assertIsNone(self.kvs.read("q"))

    def test_replaced_during_a_read(self) -> None:
        self.after_page(lambda: self.other.run(["DEL", "q"], ["RPUSH", "q", *OTHERS]))
        self.assertEqual(self.kvs.get("q"), OTHERS)

    def test_another_kind_during_a_read(self) -> None:
        self.after_page(lambda: self.other.put("q", "text"))
        self.assertEqual(self.kvs.get("q"), "text")

    def test_replaced_all_the_time(self) -> None:
        """A program builds the value anew, faster than its pages can be read."""
        turns = count()

        def build() -> None:
            words = [f"{next(turns)}"] * 50
            self.other.run(["DEL", "q"], ["RPUSH", "q", *words])

        self.after_page(build, times=100)
        value = self.kvs.get("q")
        self.assertEqual(value, value[:1] * 50)

    def test_one_command_gives_the_same_as_pages(self) -> None:
        pairs = [word for n in range(1100) for word in (n / 3, f"m{n}")]
        self.kvs.run(
            ["SADD", "set", *pairs, b"\xff"],
            ["HSET", "hash", *pairs, "f", b"\xff"],
            ["ZADD", "zset", *pairs, "inf", b"\xff"],
            *[("XADD", "stream", n, "f", n) for n in range(1, 50)],
            ["RENAME", "q", "list"],
        )
        for kind in "set", "hash", "zset", "stream", "list":
            pages = ElementPages(self.kvs._session, kind, kind, db=0, prefix=kind)
            self.assertEqual(self.kvs._run(pages.at_once()), self.kvs.get(kind))

    def test_a_busy_list_is_read(self) -> None:
        """That holds also if it is too long for one command."""
        self.patch(reading, "ATOMIC_MAX", 10)
        self.after_page(lambda: self.other.run(["RPUSH", "q", "new"]), times=100)
        self.assertEqual(self.kvs.get("q"), [*JOBS, "new", "new", "new"])

    def test_a_set_is_deleted_during_its_scan(self) -> None:
        self.patch(merging, "ATOMIC_MAX", 10)
        self.patch(merging, "_SCAN_COUNT", 50)
        self.kvs.add_members("s", *range(400))
        real, scans = merging.run_one, iter(range(99))

        def scan(*arguments: Any) -> Actions[Any]:
            if next(scans) == 2:
                self.other.delete("s")
                self.world.wait(lambda: False, 0.1)
            return real(*arguments)

        self.patch(merging, "run_one", scan)
        self.assertEqual(self.kvs.members("s"), set())

    def test_a_watch_never_goes_back(self) -> None:
        """It skips the states that are older than a value which it has read."""

        def shrink_and_grow() -> None:
            self.other.put("q", "small")
            self.world.wait(lambda: False, 0.5)
            self.other.run(["DEL", "q"], ["RPUSH", "q", *OTHERS])

        self.after_page(shrink_and_grow)
        watch, seen = self.kvs.watch(), []
        for _ in range(2):
            found = next(watch).keys["q"]
            seen.append(found and found.value)
        self.assertEqual(seen, [OTHERS, OTHERS])

    def test_update_replaces_nothing_unseen(self) -> None:
        """A long list has lost against a plain value."""
        self.apart(
            lambda: self.other.run(["RPUSH", "new", *JOBS]),
            lambda: self.kvs.put("new", "plain"),
        )
        error = self.assertRaises(BadRequest, self.kvs.update, "new", len)
        self.assertIn("unseen", str(error))

    def test_concurrent_versions(self) -> None:
        """Their merge is whole, and each of them says that it is omitted."""
        self.apart(
            lambda: self.other.run(["RPUSH", "q", "a"]),
            lambda: self.kvs.run(["RPUSH", "q", "b"]),
        )
        found = self.kvs.versions("q")
        self.assertEqual(sorted(found.merged), ["a", "b", *sorted(JOBS)])
        self.assertEqual([type(one.value) for one in found.versions], [Omitted] * 2)


class CutOffTests(_WithNodes):
    """A proxy whose replicas are gone."""

    def setUp(self) -> None:
        super().setUp()
        self.other.add_members("set", "old")
        for name in self.world.names[:3]:
            self.world.kill(name)
        self.world.wait(lambda: False, 6)
        self.kvs.add_members("set", "new")
        self.kvs.put("plain", 1)

    def test_its_own_members_are_not_the_set(self) -> None:
        for read in (self.kvs.get, self.kvs.members, self.connect(3, db=0).get):
            error = self.assertRaises(NoReplicaReached, read, "set")
            self.assertIn("raise_unknown=False", str(error))
        self.assertEqual(self.connect(3, raise_unknown=False).get("set"), ["new"])

    def test_plain_values_and_writes_still_work(self) -> None:
        self.assertEqual(self.kvs.get_many(["plain"]), {"plain": 1})
        self.assertEqual(self.connect(3, db=0).get("plain"), 1)
        self.assertEqual(self.kvs.add_members("set", "new"), 0)
        self.assertEqual(self.kvs.update("plain", lambda old: old[0] + 1), 2)

    def test_the_number_of_keys_is_unknown(self) -> None:
        counter = self.world.cluster.nodes[Name(self.world.names[3])].key_counter
        counting = ensureDeferred(counter.databases(EMPTY_PAYLOAD, rest=0))
        self.world.wait(lambda: False, 2)
        self.assertEqual(self.successResultOf(counting)[0].keys, 2)
        self.assertIsNone(counter.counted_at)

    def test_kvs_prints_what_the_node_has(self) -> None:
        given = ["ls", "--node", self.world.names[3]]
        result = CliRunner().invoke(main, given, obj=partial(MemoryClient, self.world))
        self.assertEqual(result.stdout, "plain\nset\n")
        self.assertIn("the node lags", result.stderr)
