"""Counters, hashes and (sorted) sets do what docs/reference/merge-tables.md says."""

from __future__ import annotations

import re

from tests.support.resp.redis_case import OneNodeCase, RedisCase
from tests.support.sources import PROJECT
from twisted_kvs.core.crdt.draft import ITEMS_MAX
from twisted_kvs.core.settings import PageSize
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
    encode_command,
)

ROW = re.compile(r"^\|(.*)\|(.*`)? *\|(.*`) \| (`.*) \|$", re.MULTILINE)
EVENT = re.compile(r"(?:after (\d+) s )?`(.*?)`")
RESULT = re.compile(r"`(.*?)` is (about )?`(.*?)`")


def words(reply: object) -> str:
    """Return a reply as the page shows it."""
    if isinstance(reply, list):
        return " ".join(map(words, reply))
    return reply.decode() if isinstance(reply, bytes) else str(reply)


class ConflictTests(RedisCase):
    """The tables of conflicts."""

    def do(self, line: SimulatedRedisClient, events: str) -> None:
        """Run the commands in a cell."""
        for seconds, command in EVENT.findall(events):
            self.cluster.advance(int(seconds or 0) + 0.1)
            self.assertNotIsInstance(line.ask(*command.split()), RefusedCommand)

    def test_each_row(self) -> None:
        """Both sides show the result that the page names."""
        self.check_rows()

    def test_each_row_in_pages(self) -> None:
        """The tables also hold if each collection is stored in pages."""
        self.check_rows(page_size=PageSize(items=0))

    def check_rows(self, **tuned: object) -> None:
        """Play each row on a cluster of its own."""
        page = (PROJECT / "docs/reference/merge-tables.md").read_text("utf-8")
        rows = ROW.findall(page)
        self.assertEqual(len(rows), len(re.findall(r"^\|.*` is ", page, re.MULTILINE)))
        self.assertGreater(len(rows), 30)
        for row in rows:
            before, side_a, side_b, afterwards = row
            self.start(2, k=2, **tuned)
            self.cluster.advance(1)
            lines = self.connect(0), self.connect(1)
            self.do(lines[0], before)
            self.simulation.injector.partition(0b01)
            self.cluster.advance(4)
            self.do(lines[0], side_a)
            self.do(lines[1], side_b)
            self.simulation.injector.heal()
            self.cluster.advance(10)
            for line in lines:
                line.ask("READONLY")
                for command, about, expected in RESULT.findall(afterwards):
                    found = words(line.ask(*command.split()))
                    if about:
                        found = str(round(int(found), -2))
                    self.assertEqual(found, expected, row)


class LimitTests(OneNodeCase):
    """What is too large is refused, and nothing of it is written."""

    def fill(self, key: str) -> None:
        """Write a large set."""
        for first in range(0, ITEMS_MAX, 5000):
            self.assertEqual(self.ask("SADD", key, *range(first, first + 5000)), 5000)

    def test_work(self) -> None:
        """Work that cannot pause has a limit."""
        self.fill("k")
        self.assert_refused(self.ask("SRANDMEMBER", "k", -(10**12)), "out of range")
        self.ask("SADD", "long", b"a" * 1_000_000)
        pattern = b"*" + b"a" * 1000 + b"b*"
        self.assert_refused(self.ask("SSCAN", "long", 0, "MATCH", pattern), "at once")

    def test_whole_value(self) -> None:
        """One command can write, return, copy or remove all of a large sorted set."""
        members = [b"%05d" % at for at in range(ITEMS_MAX)]
        scored = [word for name in members for word in (b"%d.5" % int(name), name)]
        self.assertEqual(self.ask("ZADD", "k", *scored), ITEMS_MAX)
        shown = self.ask("ZRANGEBYSCORE", "k", "-inf", "inf", "WITHSCORES")
        assert isinstance(shown, list)
        self.assertEqual((shown[::2], shown[-1]), (members, b"9999.5"))
        self.assert_replies(("ZUNIONSTORE copy 1 k", ITEMS_MAX))
        self.assertEqual(self.ask("ZPOPMIN", "copy", ITEMS_MAX), shown)
        self.assert_replies(("ZUNIONSTORE copy 3 k k k", ITEMS_MAX))
        three = self.ask("ZINTER", 3, *["k"] * 3, "WITHSCORES", "AGGREGATE", "MAX")
        self.assertEqual(three, shown)


class SharingTests(OneNodeCase):
    """Commands that arrive together run in one request."""

    def test_one_version(self) -> None:
        """Clients that increment at the same time get each number once."""
        lines = [self.connect() for _ in range(8)]
        for line in lines:
            line.ask("GET", "k")
        before = self.node(0).replica.durable.vv
        for line in lines:
            line.send("INCR", "k")
        self.assertEqual([line.answer() for line in lines], [*range(1, 9)])
        after = self.node(0).replica.durable.vv
        self.assertEqual(sum(after.values()) - sum(before.values()), 1)

    def test_failed_command(self) -> None:
        """A refused command leaves nothing for the next ones of its pipeline."""
        self.ask("HSET", "k", "a", 1)
        counts = encode_command("HINCRBY", "k", "n", 1)
        too_much = encode_command("HSET", "k", "n", 7, "b", bytes(4_200_000))
        self.line.write(counts + too_much + counts)
        self.cluster.advance(0.2)
        first, refused, second = self.line.received()
        self.assert_refused(refused, "the limit is 4194304")
        self.assertEqual((first, second, self.ask("HLEN", "k")), (1, 2, 2))
