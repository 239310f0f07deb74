"""Hashes, sets and sorted sets in pages answer as whole ones do, at any size (R47)."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

from tests.support.memory_limits import patch_limits
from tests.support.requests.tracing import traced
from tests.support.resp.pages_case import (
    SCRIPT,
    TINY,
    WHOLE,
    PagesCase,
    comparable,
    draw_command,
)
from twisted_kvs.commands import meter
from twisted_kvs.commands.keyspace import keyspace
from twisted_kvs.core.crdt.contents import ValueKind, content_of
from twisted_kvs.core.crdt.draft import ITEMS_MAX
from twisted_kvs.core.crdt.state import History, State
from twisted_kvs.core.keys.rows import rows_of
from twisted_kvs.core.pages.paths import is_full, pages_of
from twisted_kvs.core.pages.tree import PageTree
from twisted_kvs.core.settings import PageSize
from twisted_kvs.lua.process import LuaProcess
from twisted_kvs.runtime import slices
from twisted_kvs.simulation.world.redis_client import RefusedCommand, encode_command
from twisted_kvs.simulation.world.values import durable_values


class SameRepliesTests(PagesCase):
    """Random commands, alone, in pipelines and in transactions."""

    def replies(self, seed: int, size: PageSize, *, together: list[int]) -> list[Any]:
        """Return the commands of a seed, each with its reply."""
        self.begin(size)
        rng, found = random.Random(seed), list[Any]()
        for _ in range(120):
            commands = [draw_command(rng) for _ in range(rng.choice(together))]
            if len(commands) > 1 and rng.random() < 0.5:
                for command in ["MULTI"], *commands:
                    self.ask(*command)
                replies = self.ask("EXEC")
            else:
                self.line.write(
                    b"".join([encode_command(*map(str, c)) for c in commands])
                )
                replies = []
                while len(replies) < len(commands):
                    self.cluster.advance(0.02)
                    replies += self.line.received()
            found += zip(commands, map(comparable, commands, replies), strict=True)
        return found

    def compare(self, seeds: range, together: list[int]) -> None:
        """Check that pages give the replies of whole values."""
        for seed in seeds:
            whole = self.replies(seed, WHOLE, together=together)
            self.assertEqual(self.rows(), 0)
            paged = self.replies(seed, TINY, together=together)
            self.assertGreater(self.rows(), 0)
            for one, other in zip(whole, paged, strict=True):
                self.assertEqual(one, other, f"seed {seed}")

    def test_steps(self) -> None:
        """Each step sees its own changes, and those of the steps before it."""
        self.compare(range(3), [1, 4, 6])

    def test_long_steps(self) -> None:
        """
        A step that runs in slices sees its own changes, and those of earlier steps.
        """
        self.patch(meter, "SHORT_US_MAX", 150)
        self.patch(slices, "SLICE_S", 0)
        self.compare(range(3, 5), [4])


class SizeTests(PagesCase):
    """Collections above the limit of a whole value, in pages of the usual size."""

    COUNT = ITEMS_MAX + 2000

    def setUp(self) -> None:
        self.begin(PageSize())
        self.members = [b"%05d" % at for at in range(self.COUNT)]

    def test_change_is_small(self) -> None:
        """One new member writes a page and the head, whatever the size."""
        self.assertEqual(self.ask("SADD", "k", *self.members), self.COUNT)
        written: list[Any] = []
        self.patch(self.node(0).replication.pushes, "push", written.extend)
        self.patch(self.node(0).replication.pushes, "speculate", lambda _: None)
        self.assertEqual(self.ask("SADD", "k", "x"), 1)
        self.assertEqual(len(written), 2)
        self.assertLess(sum([len(one.value) for one in written]), 2500)
        self.assertEqual(self.ask("SCARD", "k"), self.COUNT + 1)
        self.assertEqual(sorted(self.ask("SMEMBERS", "k")), [*self.members, b"x"])

    def test_sorted_set(self) -> None:
        """All of a sorted set can be written, returned, copied and removed."""
        scored = [word for name in self.members for word in (int(name), name)]
        self.assertEqual(self.ask("ZADD", "k", *scored), self.COUNT)
        self.assertEqual(self.ask("ZRANGE", "k", 0, -1), self.members)
        self.assertEqual(self.ask("RENAME", "k", "new"), "OK")
        self.assertEqual(self.ask("ZREMRANGEBYSCORE", "new", 1, "inf"), self.COUNT - 1)
        self.assertEqual(self.ask("ZPOPMIN", "new"), [b"00000", b"0"])
        self.assertEqual(self.ask("DBSIZE"), 0)
        self.cluster.advance(10)
        self.assertEqual(self.rows(), 0)

    def test_time_for_scripts(self) -> None:
        """A script gets CPU time for each change of a page, and for its summary."""
        self.ask("ZADD", "k", *[word for n in range(1000) for word in (n, n)])
        granted: list[float] = []
        self.patch(meter, "SHORT_US_MAX", 0)
        self.patch(LuaProcess, "extend", lambda _, seconds: granted.append(seconds))
        script = "for i = 1, 100 do redis.call('ZPOPMIN', 'k') end return 1"
        self.assertEqual(self.ask("EVAL", script, 0), 1)
        self.assertGreater(sum(granted), 100 * 0.0004)

    def test_large_fields(self) -> None:
        """The limit for bytes is that of one field, also for a full read."""
        self.patch(meter, "BYTES_MAX", 10_000_000)
        for name in range(6):
            self.assertEqual(self.ask("HSET", "k", name, bytes(3_000_000)), 1)
        self.ask("MULTI"), self.ask("INCR", "other")
        self.ask("HSET", "k", "b", bytes(4_200_000))
        self.assert_refused(self.ask("EXEC"), "4200001 bytes; the limit is 4194304")
        self.assertEqual([self.ask("HLEN", "k"), self.ask("EXISTS", "other")], [6, 0])
        self.assertEqual(list(map(len, self.ask("HVALS", "k"))), [3_000_000] * 6)


class HeadTests(PagesCase):
    """What a head and a page record."""

    def test_changes_within_a_microsecond(self) -> None:
        """
        The heads of two such changes have different items, or the second would seem a
        renewal.
        """
        self.begin()
        self.ask("HSET", "k", *range(20))
        for name in self.names:
            self.cluster.set_skew(name, 1)  # A clock that stands still is wrong.
        now_us = self.cluster.wall_us(self.names[0])
        self.patch(self.cluster, "wall_us", lambda _: now_us)
        heads = set()
        for number in range(3):
            self.ask("HSET", "k", 0, number)
            [head] = durable_values(self.node(0))("k")
            heads.add(tuple(content_of(head.value or b"").items.items()))
        self.assertEqual(len(heads), 3)

    def test_late_page_of_an_ended_tree(self) -> None:
        """
        A late page is swept, although the head does not change and has another tree.
        """
        self.begin()
        self.ask("SADD", "k", *range(20))
        self.cluster.advance(10)
        node, before = self.node(0), self.rows()
        [row] = node.storage.keys(rows_of("k"), 1)
        [page] = durable_values(node)(row)
        late = (pages_of("k", bytes(16)), page.value, 0), page.ts, ()
        node.committer.expect(node.replica.put_dated([late]))
        node.committer.kick()
        self.cluster.advance(0.1)
        self.assertEqual(self.rows(), before + 1)
        self.cluster.advance(15)
        self.assertEqual(self.rows(), before)

    def test_exists_needs_no_summary(self) -> None:
        """
        If a page has become empty, EXISTS reads another one.  A summary would read all
        pages.
        """
        self.begin()
        self.ask("SADD", "k", *range(40))
        kept = self.node(0).replica.antichains.summaries
        kept.clear()
        for member in range(10):
            self.assertEqual(self.ask("SREM", "k", member), 1)
            self.assertEqual(self.ask("EXISTS", "k"), 1)
        self.assertIsNone(kept.find("k"))

    def test_summaries_without_room(self) -> None:
        """A transaction ends, although each of its summaries would drop the others."""
        patch_limits(self, summaries_bytes=1)
        self.begin()
        for key in "abc":
            self.ask("SADD", key, *range(200))
        self.node(0).replica.antichains.summaries.clear()
        self.ask("MULTI")
        for key in "abc":
            self.ask("SCARD", key)
        self.line.send("EXEC")
        self.cluster.advance(3)
        self.assertEqual(self.line.received()[-1:], [[200] * 3])

    def test_removed_items_fill_a_page(self) -> None:
        """The records of removed items count like items."""
        history = History(removed={b"b": b""})
        page = State(ValueKind.HASH, {b"a": b"1"}, {b"a": b""}, history)
        self.assertTrue(is_full(page, PageSize(items=1)))
        self.assertFalse(is_full(page, PageSize(items=2)))


class ScanTests(PagesCase):
    """The cursors of HSCAN, SSCAN and ZSCAN."""

    def test_changes_meanwhile(self) -> None:
        """Each member that stays comes once, while pages split and are swept."""
        self.begin()
        staying, leaving = range(60), range(100, 200)
        self.ask("SADD", "k", *staying, *leaving)
        cursor, found, pages = b"0", Counter[int](), 0
        while not pages or cursor != b"0":
            cursor, names = self.ask("SSCAN", "k", cursor, "COUNT", 5)
            self.assertLess(len(names), 5 + TINY.items)
            found.update(map(int, names))
            self.ask("SADD", "k", *range(1000 + 9 * pages, 1009 + 9 * pages))
            self.ask("SREM", "k", *leaving[10 * pages :][:10], "none")
            self.cluster.advance(1)
            pages += 1
        self.assertEqual([found[name] for name in staying], [1] * len(staying))

    def test_random_members(self) -> None:
        """Each member is as likely as any other, whatever the size of its page."""
        self.begin(PageSize(items=8))
        self.ask("SADD", "k", *range(40))
        drawn = Counter([self.ask("SRANDMEMBER", "k") for _ in range(1200)])
        self.assertEqual(len(drawn), 40)
        self.assertTrue(10 < min(drawn.values()) <= max(drawn.values()) < 55, drawn)
        popped = [self.ask("SPOP", "k") for _ in range(41)]
        self.assertEqual(Counter(popped), Counter([*drawn, None]))


class SummaryTests(PagesCase):
    """The order of a large sorted set is built in slices."""

    def fill(self, key: str = "k") -> None:
        """Write a sorted set whose summary takes many slices."""
        self.ask("ZADD", key, *[word for n in range(300) for word in (-n, n)])

    def test_only_its_commands_wait(self) -> None:
        """Other keys, and reads of single members, are answered meanwhile."""
        self.begin()
        self.fill()
        other = self.connect()
        self.node(0).replica.antichains.summaries.clear()
        self.line.send("ZRANK", "k", 0)
        self.assertEqual(other.ask("INCR", "n"), 1)
        self.assertEqual(other.ask("ZSCORE", "k", 7), b"-7")
        self.assertEqual(other.ask("ZADD", "k", -1000, "first"), 1)
        self.assertEqual(self.line.received(), [])
        self.assertEqual(self.line.answer(limit_s=30), 300)

    def test_beside_a_write_that_waits_for_the_disk(self) -> None:
        """A read neither waits for that write, nor sees it."""
        for write in "DEL k", "SET k text", "ZADD k 1 new":
            self.begin()
            self.fill()
            self.cluster.advance(1)
            self.node(0).replica.antichains.summaries.clear()
            self.simulation.injector.stall(0, 20_000)
            self.connect().send(*write.split())
            self.cluster.advance(0.01)
            self.assertEqual(self.connect().ask("ZCARD", "k", limit_s=10), 300)

    def test_pages_keep_changing(self) -> None:
        """A command is answered although more pages change than a first try reads."""
        self.begin()
        self.fill()
        self.assertEqual(self.line.ask("ZRANK", "k", 0, limit_s=30), 299)
        summaries: Any = self.node(0).replica.antichains.summaries
        summary, size = summaries.find("k"), self.node(0).settings.page_size
        paths = [*summary._leaves][: 3 * size.summarized]
        self.patch(summaries, "use", lambda *_: summary.dirty.update(paths))
        self.assertEqual(self.line.ask("ZRANK", "k", 0), 299)

    def test_writers_starve_no_command(self) -> None:
        """Sizes and ranks are answered while each turn changes more than a slice."""
        self.begin(PageSize(items=2, summarized=16))
        self.fill()
        rng, writers = random.Random(0), [self.connect() for _ in range(2)]
        for command, reply in ("ZCARD", 300), ("ZPOPMIN", [b"299", b"-299"]):
            self.node(0).replica.antichains.summaries.clear()
            self.line.send(command, "k")
            for score in range(300):
                for one in writers:
                    some = rng.sample(range(299), 10)
                    one.send("ZADD", "k", *[w for n in some for w in (score, n)])
                self.assertEqual([one.answer() for one in writers], [0, 0])
                if replies := self.line.received():
                    break
            self.assertEqual(replies, [reply])

    def test_a_blocked_pop(self) -> None:
        """A blocked pop is served when the summary is complete, not at its next try."""
        self.start(2, page_size=TINY, redis_local=True)
        self.cluster.advance(2)
        at = self.names.index(self.node(0).primary_order.queue()[0])
        worker = self.connect(at)
        worker.send("BZPOPMIN", "k", 0)
        self.cluster.advance(0.01)
        self.connect(1 - at).ask("ZADD", "k", *range(40))
        self.cluster.advance(0.2)
        self.assertEqual(worker.received(), [[b"k", b"1", b"0"]])

    def test_next_primary_is_prepared(self) -> None:
        """The replica that would take over keeps the order; the third one does not."""
        self.begin(nodes=3)
        self.fill()
        self.cluster.advance(10)
        self.ask("ZADD", "k", 1, "last")
        self.cluster.advance(2)
        order = self.node(0).primary_order.queue()
        kept: list[Any] = [
            self.cluster.nodes[name].replica.antichains.summaries.find("k")
            for name in order
        ]
        self.assertIsNone(kept[2])
        self.assertEqual(len(kept[1].ranking), 301)
        self.ask("DEL", "k")
        self.cluster.advance(2)
        for node in self.nodes():
            self.assertEqual(node.replica.antichains.summaries.size_bytes, 0)

    def rewrite(self, names: range) -> int:
        """Change members for three seconds; return how many leaves are read for it."""
        with traced() as calls:
            for score in range(15):
                self.ask("ZADD", "k", *[word for n in names for word in (score, n)])
                self.cluster.advance(0.2)
        return calls.count("Summary._replace")

    def test_a_load_is_summarized_once(self) -> None:
        """The summary waits while writers would undo it, and is complete soon after."""
        self.begin(PageSize(items=8, summarized=2))
        self.assertEqual(self.rewrite(range(300)), 0)
        self.cluster.advance(2)
        summary: Any = self.node(0).replica.antichains.summaries.find("k")
        self.assertEqual((summary.count, list(summary.dirty)), (300, []))
        self.assertEqual(self.rewrite(range(400)), 0)
        self.cluster.advance(2)
        self.assertEqual((summary.count, list(summary.dirty)), (400, []))

    def test_a_summary_in_use_is_kept_up_to_date(self) -> None:
        self.begin(PageSize(items=8, summarized=2))
        self.fill()
        self.assertEqual(self.ask("ZRANK", "k", 0), 299)
        self.assertGreater(self.rewrite(range(300)), 300)

    def test_a_busy_member_postpones_no_summary(self) -> None:
        self.begin(PageSize(items=8, summarized=2))
        self.fill()
        for score in range(300):
            self.ask("ZADD", "k", score, "busy")
            self.cluster.advance(0.01)
        summary: Any = self.node(0).replica.antichains.summaries.find("k")
        self.assertEqual(summary.count, 301)

    def test_memory(self) -> None:
        """Above the limit, the summaries that were used least recently go."""
        patch_limits(self, summaries_bytes=150_000)
        self.begin(PageSize(items=2))
        for key in "abcdef":
            self.fill(key)
            self.assertEqual(self.ask("ZRANK", key, 0), 299)
            self.cluster.advance(2)
        kept = self.node(0).replica.antichains.summaries
        self.assertEqual([bool(kept.find(key)) for key in "af"], [False, True])
        self.assertEqual(self.ask("ZRANK", "a", 0), 299)

    def test_failed_step(self) -> None:
        """A step that has used the order and then fails leaves nothing in it."""
        self.begin()
        self.fill()
        failing = SCRIPT.replace(
            "return", "redis.call('SWAPDB', 'g', 0, 0, 'x') return"
        )
        self.assertIsInstance(self.ask("EVAL", failing, 1, "k", 5, "x"), RefusedCommand)
        self.assertEqual(self.ask("ZRANGE", "k", 0, 0), [b"299"])
        self.assertEqual(self.ask("ZCARD", "k"), 300)


class OutdatedHeadTests(PagesCase):
    """The head of a member that was away, after its eviction was forgotten."""

    def test_deeper_pages(self) -> None:
        """Members are found in pages that are deeper than the head knows."""
        self.begin()
        self.ask("SADD", "k", *range(40))
        antichains = self.node(0).replica.antichains
        durable = durable_values(self.node(0))
        head: Any = State.of(durable("k")[0].value)
        head.history.paging.depth = 1
        pages = PageTree("k", head, durable, antichains.durable_rows)
        for name in [b"%d" % number for number in range(40)]:
            self.assertIn(name, pages.page_of(name).items)
        self.assertFalse(any(map(pages.is_leaf, "0123")))


class OldValueTests(PagesCase):
    """Large values that were stored whole."""

    def test_next_change(self) -> None:
        """An old value is read as it is, and moves into pages when an item changes."""
        self.begin()
        older = self.patch(keyspace, "is_full", lambda *_: False)
        self.ask("HINCRBY", "k", "n", 5)
        self.ask("HSET", "k", *range(100))
        older.restore()
        self.assertEqual(self.ask("EXPIRE", "k", 1000), 1)
        self.assertEqual((self.ask("HLEN", "k"), self.rows()), (51, 0))
        self.assertEqual(self.ask("HINCRBY", "k", "n", 1), 6)
        self.assertGreater(self.rows(), 20)
        self.assertEqual([self.ask("HLEN", "k"), self.ask("TTL", "k")], [51, 1000])
