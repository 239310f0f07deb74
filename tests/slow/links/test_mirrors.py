"""Prefixes that a link pulls and pushes."""

from __future__ import annotations

from typing import Any

from msgspec import Raw
from twisted.internet.defer import Deferred, ensureDeferred

from tests.support.links.chain import RULES, ChainCase, Cluster
from tests.support.links.mirror_cases import write_each_type, write_many
from twisted_kvs.core.errors import ConditionFailed
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.settings import Settings
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.mirrors import (
    Apply,
    Change,
    Follow,
    ListNames,
    Names,
    Progress,
    ReadPart,
    Update,
)
from twisted_kvs.links.ends.mirrors import MirrorEnd
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.links.shop.link import Link
from twisted_kvs.links.shop.mirrors import mirror as mirrors
from twisted_kvs.links.shop.mirrors.mirror import Mirror
from twisted_kvs.links.shop.mirrors.record import Found, MirrorRecord
from twisted_kvs.simulation.world.redis_client import RefusedCommand


class MirrorTests(ChainCase):
    """A mirror becomes equal to its source."""

    def check_types(self, items: int) -> None:
        self.start()
        write_each_type(self.office, "price:", items)
        write_each_type(self.shop, "sale:", items)
        self.advance(10)
        self.assertEqual(len(self.shop.contents("price:")), 11)
        self.assert_mirrored()
        info = self.shop("XINFO", "STREAM", "price:stream")
        self.assertEqual(info[info.index(b"last-generated-id") + 1], b"%d-1" % items)

    def test_each_type(self) -> None:
        """Values of each type arrive with their TTLs, in both directions."""
        self.check_types(3)

    def test_values_that_the_feed_lacks(self) -> None:
        """Lists arrive whole, although the feed has only their lengths."""
        self.check_types(50)

    def test_large_values(self) -> None:
        """Values of each type arrive, even if they need several parts."""
        self.check_types(2500)

    def test_deletes_and_ttls(self) -> None:
        """Deletes and changes of a TTL arrive, and other keys stay local."""
        self.start()
        self.office("MSET", "price:a", 1, "price:b", 2, "secret", 3)
        self.shop("SET", "session", 4)
        self.advance(1)
        self.office("DEL", "price:a")
        self.office("PEXPIRE", "price:b", 2000)
        self.advance(1)
        self.assertEqual([*self.shop.contents("price:")], [b"b"])
        self.chain.cut_line()
        self.advance(2)
        self.assertEqual(self.shop("EXISTS", "price:b", "secret"), 0)
        self.assertEqual(self.office("KEYS", "*session"), [])

    def test_another_database(self) -> None:
        """A rule may name a database, and then has no keys of the others."""
        self.start(LinkRules("shop7", pull=("3/price:",)))
        self.office("SET", "price:a", "of 0")
        self.office("SELECT", 3)
        self.office("RPUSH", "price:a", *range(2000))
        self.advance(3)
        self.shop("SET", "price:a", "the shop's own")
        self.shop("SELECT", 3)
        self.assertEqual(self.shop("LLEN", "price:a"), 2000)

    def test_a_batch_appears_at_once(self) -> None:
        """The shop never shows a part of a write of up to 499 small keys."""
        self.start()
        self.office("MSET", *[w for n in range(499) for w in (f"price:{n}", "x" * 300)])
        counts = set()
        for _ in range(100):
            self.advance(0.003)
            counts.add(self.shop("EXISTS", "price:0", "price:250", "price:99"))
        self.assertEqual(counts - {0}, {3})

    def test_the_fullest_batch_at_a_proxy(self) -> None:
        """Head office takes it at a node that must forward it."""
        self.start(office_nodes=2, k=1)
        self.chain.dials = 1
        self.shop("MSET", *[w for n in range(499) for w in (f"sale:{n}", n)])
        self.advance(1)
        self.assert_mirrored()

    def test_a_list_replaced_during_its_copy(self) -> None:
        """The shop shows no list that is truncated, or a mix of the two."""
        self.start()
        self.chain.delay_s = 0.1
        [line] = self.chain.lines.values()
        for length in 100, 1500:
            self.office("RPUSH", "next", *["new"] * length)
            line.calls.clear()
            key = f"price:{length}"
            self.office("RPUSH", key, *["old"] * 2500)
            self.advance(5, until=lambda: ReadPart in map(type, line.calls))
            self.advance(0.05)  # The first part is on its way.
            self.office("RENAME", "next", key)
            shown = set()
            for _ in range(60):
                self.advance(0.05)
                shown.add((self.shop("LLEN", key), self.shop("LINDEX", key, 0)))
            self.assertEqual(shown - {(0, None)}, {(length, b"new")})

    def test_a_large_value_through_many_cuts(self) -> None:
        """
        A copy sends each part only once, although the answers to the parts are lost.
        """
        self.start()
        lost = set[object]()

        def loses(call: Call[Any]) -> float | None:
            if not isinstance(call, Apply) or not call.is_part:
                return None
            is_new = (part := bytes(call.changes[0].write)) not in lost
            lost.add(part)
            return 0.0 if is_new else None

        self.chain.loses = loses
        self.shop("RPUSH", "sale:list", *range(3500))
        self.advance(15)
        self.assert_mirrored()
        calls = self.chain.lines[self.shop.nodes()[0]].calls
        parts = [call for call in calls if isinstance(call, Apply) and call.is_part]
        self.assertEqual(len(parts), len(lost))
        self.assertGreater(len(parts), 2)

    def test_a_busy_large_value(self) -> None:
        """
        A large value that keeps changing delays no other key, and readers never see a
        part of it.
        """
        self.start()
        self.chain.delay_s = 0.1
        self.office("SADD", "price:all", *range(4000))
        sizes = set()
        for n in range(12):
            self.office("SADD", "price:all", f"new{n}")
            self.office("SET", "price:small", n)
            self.advance(1)
            self.assertEqual(self.shop("GET", "price:small"), b"%d" % n)
            sizes.add(self.shop("SCARD", "price:all"))
        self.assertGreaterEqual(min(sizes - {0}), 4000)
        self.advance(20)
        self.assert_mirrored()


class FullCopyTests(ChainCase):
    """A shop that was away for longer than head office remembers deletes."""

    def go_away(self, count: int) -> None:
        self.start(office=Settings(graves_min=1))
        write_many(self.office, "price:", count)
        self.advance(3)
        self.chain.cut_line()
        self.office("DEL", "price:00001")
        for _ in range(2):
            write_many(self.office, "session:", count)
            self.office("DEL", *[f"session:{n:05}" for n in range(count)])
            self.advance(10)

    def test_never_empty(self) -> None:
        """The mirror keeps its keys throughout, and then lacks the deleted ones."""
        self.go_away(20)
        self.chain.heal()
        for _ in range(160):
            self.advance(0.05)
            self.assertEqual(self.shop("EXISTS", "price:00000", "price:00019"), 2)
        self.assert_mirrored()

    def test_a_source_replaced_during_a_sweep(self) -> None:
        """The shop deletes no key because an empty head office lacks it."""
        self.patch(mirrors, "SEEN_MAX", 0)  # As in a copy with very many keys.
        self.go_away(20)
        list_names, paused = MirrorEnd.list_names, list[Deferred[None]]()

        async def pause_once(end: MirrorEnd, call: ListNames) -> Names:
            if not paused:
                paused.append(Deferred())
                await paused[0]
            return await list_names(end, call)

        self.patch(MirrorEnd, "list_names", pause_once)
        self.chain.heal()
        self.assertTrue(self.advance(10, until=lambda: bool(paused)))
        self.office.restore()
        self.advance(1)
        paused[0].callback(None)
        self.chain.reach("held")
        self.assertEqual(len(self.shop("KEYS", "price:*")), 20)

    def test_cuts_in_the_middle(self) -> None:
        """A copy goes on where it was cut, and is compressed."""
        self.start(LinkRules("shop7", pull=("price:",)))
        self.chain.cut_line()
        write_many(self.office, "price:", 5000)
        self.shop.restore()
        self.chain.delay_s = 0.05
        for _ in range(40):
            self.chain.heal()
            before = self.shop("DBSIZE")
            for _ in range(200):
                self.advance(0.03)
                if self.shop("DBSIZE") > before + 100 or before > 5000:
                    break
            self.chain.cut_line()
            self.advance(0.2)
        self.assertEqual(len(self.shop("KEYS", "price:*")), 5000)
        line = self.chain.lines[self.shop.nodes()[0]]
        follows = [one for one in line.calls if isinstance(one, Follow)]
        self.assertGreater(len(follows), 5)
        self.assertLess(line.bytes_down, 5000 * 15)

    def test_a_late_request(self) -> None:
        """A write that arrives after newer ones changes nothing."""
        self.start()

        def loses(call: Call[Any]) -> float | None:
            return (
                5.0
                if isinstance(call, Update) and b"old" in bytes(call.changes[0].write)
                else None
            )

        self.chain.loses = loses
        self.shop("SET", "sale:1", "old")
        self.advance(0.1)
        self.shop("SET", "sale:1", "new")
        self.advance(8)
        self.assertEqual(self.office("GET", "shop7:sale:1"), b"new")

    def test_two_links_at_once(self) -> None:
        """Only one of them writes, even if its changes need several batches."""
        self.start()
        self.chain.cut_line()
        rule, wait = Rule("push", "sale:"), self.chain.machines.wait
        end = MirrorEnd(LinkStore(self.office.nodes()[0]), "shop7", rule)
        stored, applying = wait(ensureDeferred(end.load())), []
        for link, count in ("a", 500), ("b", 1):
            changes = [Change(f"{link}{n}", Raw(b'{"value":1}')) for n in range(count)]
            call = Apply(rule, stored, Progress(link), changes)
            applying.append(ensureDeferred(end.apply(call)))
            applying[-1].addErrback(lambda failure: failure.trap(ConditionFailed))
        self.advance(1)
        self.assertEqual(self.office("EXISTS", "shop7:sale:a0", "shop7:sale:b0"), 1)

    def test_a_partition_in_the_shop(self) -> None:
        """Values that both sides have written do not add up."""
        self.start(shop_nodes=2)
        self.chain.machines.network.cut(*self.shop.names)
        self.advance(8)
        self.office("INCRBY", "price:count", 5)
        self.office("RPUSH", "price:list", "a", "b")
        self.office("SADD", "price:set", "old")
        self.advance(3)
        self.assertEqual(len(self.chain.running), 2)
        self.chain.cut = {self.shop.names[0]}
        self.office("SADD", "price:set", "new")
        self.office("SREM", "price:set", "old")
        self.advance(3)
        self.chain.machines.network.heal()
        self.advance(3)
        self.chain.heal()
        self.advance(10)
        self.assert_mirrored()

    def test_a_merged_mirror_is_copied_without_a_check(self) -> None:
        """A check would be slower, and would warn of an import or a wrong clock."""
        self.patch(Mirror, "_may_check", False)
        self.patch(Link, "_is_checking", lambda *_: False)
        self.patch(Mirror, "_doubt_target", lambda _: None)
        self.test_a_partition_in_the_shop()
        # To go on from the older record would repair the set, too.  Ids are random, so
        # let the two records come in the other order as well.
        load = MirrorRecord.load

        async def load_reversed(record: MirrorRecord) -> Found:
            found = await load(record)
            record.stored.records.reverse()
            return found

        self.patch(MirrorRecord, "load", load_reversed)
        self.test_a_partition_in_the_shop()


class OwnerTests(ChainCase):
    """Each key has one owner, and no end drops linked keys by itself."""

    def assert_refused(
        self, end: Cluster, *words: str | int, why: str, **at: Any
    ) -> None:
        error = self.assertRaises(RefusedCommand, end, *words, **at)
        self.assertIn(why, str(error))

    def test_writes_to_a_mirror(self) -> None:
        """Each kind of write is refused with the cause, also at a proxy."""
        self.start(shop_nodes=2, office_nodes=2, k=1)
        self.office("SET", "price:a", 1)
        self.advance(1)
        for end, key, why in (
            (self.shop, "price:a", "is pulled from head office"),
            (self.office, "shop7:sale:1", "is pushed by the shop shop7"),
            (self.office, "~link:shop:shop7", "holds the state of a link"),
        ):
            for node in end.nodes():
                for words in (
                    ("SET", key, 2),
                    ("DEL", key),
                    ("MSET", "other", 1, key, 2),
                    ("EVAL", "return redis.call('INCR', ARGV[1])", 0, key),
                ):
                    self.assert_refused(end, *words, why=why, at=node)
        self.assertEqual(self.shop("MGET", "price:a", "other"), [b"1", None])

    def test_a_blocked_pop(self) -> None:
        """A client that waits for a pulled list does not pop it when it arrives."""
        self.start()
        self.shop.client().send("BLPOP", "price:list", 3)
        self.office("RPUSH", "price:list", "a")
        self.advance(4)
        self.assertNotIn([b"price:list", b"a"], self.shop.client().received())
        self.assert_mirrored()

    def fill(self) -> None:
        self.office("SET", "price:a", 1)
        self.shop("SET", "sale:a", 1)
        self.advance(1)
        self.chain.cut_line()
        self.shop("LPUSH", "orders", "order")
        self.office("LPUSH", "shop7:jobs", "job")

    def assert_kept(self) -> None:
        self.chain.heal()
        self.chain.reach("live")
        self.assertEqual(self.shop("EXISTS", "price:a", "sale:a", "jobs"), 3)
        self.assertEqual(self.office("EXISTS", "price:a", "shop7:sale:a", "orders"), 3)

    def test_eviction(self) -> None:
        """A cache at either end evicts other keys only, also after a restart."""
        cache = Settings(data_bytes_max=100_000, eviction_policy="allkeys-lru")
        self.start(shop=cache, office=cache)
        self.fill()
        for end in self.shop, self.office:
            end.kill()
            end.start()
            for n in range(60):
                end("SET", f"cache:{n}", "x" * 10_000)
            self.assertEqual(end("EXISTS", "cache:0"), 0)
        self.assert_kept()

    def test_a_flush(self) -> None:
        """FLUSHALL leaves the linked keys, also at a proxy."""
        self.start(office_nodes=2, k=1)
        self.fill()
        for end in self.shop, self.office:
            end("SET", "cache", 1)
            end("FLUSHALL", at=end.nodes()[-1])
            self.assertEqual(end("EXISTS", "cache"), 0)
        self.assert_kept()

    def test_a_full_shop(self) -> None:
        """A shop at its cap still sends its list, which makes room."""
        self.start(RULES, shop=Settings(data_bytes_max=50_000))
        self.chain.cut_line()
        with self.assertRaisesRegex(RefusedCommand, "OOM"):
            for n in range(100):
                self.shop("LPUSH", "orders", f"{n:01000}")
        count = self.shop("LLEN", "orders")
        self.chain.heal()
        self.advance(10)
        self.assertEqual(self.office("LLEN", "orders"), count)
        self.assertEqual(self.shop("LPUSH", "orders", "next"), 1)
