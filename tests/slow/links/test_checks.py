"""Mirrors compare their two ends, and copy again what differs."""

from __future__ import annotations

from twisted.internet.defer import Deferred, ensureDeferred

from tests.support.links.mirror_cases import (
    CheckCase,
    fill_hash,
    write_each_type,
    write_many,
)
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.settings import Settings
from twisted_kvs.links.calls.checks import CompareRanges, ListDigests, ListRanges
from twisted_kvs.links.calls.mirrors import ReadKeys, ReadPart
from twisted_kvs.links.ends import digests
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.links.shop.mirrors import mirror as mirrors
from twisted_kvs.links.shop.mirrors import wanted_keys
from twisted_kvs.links.shop.mirrors.wanted_keys import WantedKeys


class CheckTests(CheckCase):
    """A link checks its mirrors when it starts."""

    def check_equal_ends(self, items: int) -> None:
        self.start()
        for end, prefix in (self.office, "price:"), (self.shop, "sale:"):
            write_each_type(end, prefix, items)
            end("APPEND", f"{prefix}counter", "0")
            end("ZADD", f"{prefix}zset", "1e3", "a", "-0", "b", "0.10", "c")
            end("HINCRBYFLOAT", f"{prefix}hash", "f1", "0.5")
            end("HEXPIRE", f"{prefix}hash", 900, "FIELDS", 1, "f2")
            end("SET", f"{prefix}empty text", "")
            json = Write(f"{prefix}json", b'{"b": [1.0,\n 2], "a": "\\u00e9"}')
            writing = LinkStore(end.nodes()[0]).write(json)
            self.chain.machines.wait(ensureDeferred(writing), limit_s=5)
        self.advance(10)
        self.assertEqual(self.restart_link(), 0)
        self.assertEqual(self.calls_of(ListDigests) + self.calls_of(ReadPart), [])
        self.assertEqual(len(self.calls_of(ListRanges)) > 1, items > 1000)

    def test_equal_values_of_each_type(self) -> None:
        """The digests of both ends agree, so no keys are listed."""
        self.check_equal_ends(3)

    def test_equal_values_that_the_ends_store_differently(self) -> None:
        """The digests agree although only the source has rows."""
        self.check_equal_ends(200)

    def test_equal_large_values(self) -> None:
        """Large values are compared by themselves, and not copied."""
        self.check_equal_ends(2500)

    def test_binary_names_among_others(self) -> None:
        """Each end finds its place after any name, however it has stored the keys."""
        self.patch(digests, "WALK_COUNT", 1)
        self.start()
        stems = (
            b"",
            b"a",
            b"\0",
            b"\x80",
            b"\xc3",
            b"\xed\xa0",
            b"\xff",
            "é€\ue000😀".encode(),
        )
        names = {one + other for one in stems for other in (*stems, b"x" * 192)}
        self.shop(
            "MSET", *[word for name in sorted(names) for word in (b"sale:" + name, 1)]
        )
        self.advance(1)
        self.assertEqual(self.restart_link(), 0)
        self.assertEqual(self.calls_of(ListDigests), [])
        self.assertEqual(len(self.calls_of(CompareRanges)), len(names))

    def test_each_kind_of_difference(self) -> None:
        """Missing, changed and unknown keys are repaired and counted."""
        self.patch(digests, "RANGE_COUNT", 2)
        self.patch(digests, "WALK_COUNT", 5)
        self.patch(digests, "NAMES_MAX", 3)
        self.start()
        write_each_type(self.office, "price:", 50)
        write_each_type(self.shop, "sale:", 50)
        self.advance(3)
        for end, prefix in (self.shop, "price:"), (self.office, "shop7:sale:"):
            self.tamper(end, "DEL", f"{prefix}set", prefix.encode() + b"\xff\x00 %41")
            self.tamper(end, "PERSIST", f"{prefix}text")
            self.tamper(end, "HSET", f"{prefix}hash", "f1", "wrong")
            self.tamper(end, "LSET", f"{prefix}list", 40, "wrong")
            self.tamper(end, "SET", f"{prefix}zset", "wrong")
            for name in (
                "!",
                "\0",
                "é",
                *[f"z{n}" for n in range(5)],
            ):
                self.tamper(end, "SET", prefix + name, "unknown to the source")
        self.assertEqual(self.restart_link(), 2 * 14)
        self.assert_mirrored()

    def test_differences_in_large_values(self) -> None:
        """A hash is patched, and a list is copied again."""
        self.start()
        fill_hash(self.office, "price:hash")
        self.office("RPUSH", "price:list", *range(2500))
        self.advance(5)
        self.tamper(self.shop, "HDEL", "price:hash", "f7")
        self.tamper(self.shop, "HSET", "price:hash", "unknown", 1)
        self.tamper(self.shop, "LSET", "price:list", 2000, "wrong")
        self.assertEqual(self.restart_link(), 2)
        self.assert_mirrored()
        self.assertEqual({c.change.name for c in self.calls_of(ReadPart)}, {"list"})

    def test_an_equal_mirror_is_cheap(self) -> None:
        """A check takes less than half a byte for each key."""
        self.start(LinkRules("shop7", pull=("price:",)))
        write_many(self.office, "price:", 10_000)
        self.advance(5)
        self.restart_link()
        self.assertLess(self.carried(), 5000)
        self.assertEqual(len(self.calls_of(ListRanges)), 2)

    def test_live_right_after_the_last_large_value(self) -> None:
        """The check ends without a pause."""
        self.start()
        fill_hash(self.shop, "sale:hash")
        self.advance(3)
        self.chain.stop_link(self.shop.nodes()[0])
        self.advance(1)
        self.chain.reach("live", limit_s=2)

    def test_not_live_before_the_check(self) -> None:
        """A new link says "live" only when the ends are equal."""
        self.start()
        self.tamper(self.shop, "SET", "price:unknown", 1)
        self.chain.delay_s = 0.3
        self.chain.stop_link(self.shop.nodes()[0])
        self.advance(0.6)
        self.chain.reach("live")
        self.assert_mirrored()

    def test_every_day(self) -> None:
        """A running link checks again and again."""
        self.patch(mirrors, "CHECK_EVERY_S", 20)
        self.start()
        for _ in range(2):
            self.tamper(self.shop, "SET", "price:unknown", 1)
            self.advance(30)
            self.assert_mirrored()

    def test_a_change_in_flight_is_no_repair(self) -> None:
        """The operator gets no warning for a key that the feed would bring anyway."""
        self.start()
        self.chain.delay_s = 0.2
        self.chain.stop_link(self.shop.nodes()[0])
        for n in range(50):
            self.office("SET", f"price:{n % 5}", n)
            self.advance(0.1)
        self.assertNotEqual(self.calls_of(ReadKeys), [])
        self.assertEqual([r.repaired for r in self.chain.reach("live").rules], [0] * 4)

    def test_a_value_that_waits_for_its_copy_is_no_repair(self) -> None:
        """A link that restarts meanwhile neither counts it, nor copies it twice."""
        self.start()
        self.chain.delay_s = 0.2
        for n in range(5):
            self.office("RPUSH", f"price:{n}", *range(500))
        self.advance(0.5)
        self.assertEqual(self.restart_link(), 0)
        self.assert_mirrored()

    def test_a_missing_large_value_is_a_repair(self) -> None:
        """The operator learns of it, as of any other key."""
        self.start()
        fill_hash(self.office, "price:hash")
        self.advance(3)
        self.tamper(self.shop, "DEL", "price:hash")
        self.assertEqual(self.restart_link(), 1)
        self.assert_mirrored()

    def test_a_source_replaced_during_a_check(self) -> None:
        """The shop deletes no key because an empty head office lacks it."""
        self.start(LinkRules("shop7", pull=("price:",)))
        write_many(self.office, "price:", 20)
        self.advance(1)
        self.tamper(self.shop, "SET", "price:00001", "wrong")
        unblock, paused = WantedKeys.unblock, list[Deferred[None]]()

        async def pause_before_the_repair(wanted: WantedKeys) -> None:
            await unblock(wanted)
            if wanted.due and not paused:
                paused.append(Deferred())
                await paused[0]

        self.patch(WantedKeys, "unblock", pause_before_the_repair)
        self.chain.stop_link(self.shop.nodes()[0])
        self.assertTrue(self.advance(10, until=lambda: bool(paused)))
        self.office.restore()
        self.advance(1)
        paused[0].callback(None)
        self.chain.reach("held")
        self.assertEqual(len(self.shop("KEYS", "price:*")), 20)


class RefusalTests(CheckCase):
    """A target takes no more keys of mirrors."""

    def flood(self) -> None:
        full = Settings(data_bytes_max=200_000)
        self.start(shop=full)
        for n in range(30):
            self.office("SET", f"price:junk:{n}", f"{n:010000}")
        status = self.chain.reach("behind")
        self.assertIn("maxmemory", status.rules[0].reason)
        self.assertEqual(status.waiting, 30 - len(self.shop("KEYS", "price:*")))

    def test_the_shop_keeps_selling(self) -> None:
        """The mirror has left room for a sale."""
        self.flood()
        self.shop("SET", "sale:1", "x" * 10_000)
        self.advance(1)
        self.assertEqual(self.office("EXISTS", "shop7:sale:1"), 1)

    def test_deletes_pass_refused_keys(self) -> None:
        """The deletes make room, and then the refused keys arrive."""
        self.flood()
        self.office("MSET", *[w for n in range(300) for w in (f"price:{n}", "9" * 100)])
        self.office("RPUSH", "price:list", *range(3000))
        self.advance(2)
        self.office("DEL", *[f"price:junk:{n}" for n in range(30)])
        self.advance(5)
        self.assert_mirrored()
        self.assertEqual(self.chain.reach("live").rules[0].repaired, 0)

    def test_an_overwrite_that_does_not_grow(self) -> None:
        """A full shop takes the overwrite, but refuses a new key of the same write."""
        self.flood()
        self.shop("SET", "own", "x" * 15_000)
        self.office("MSET", "price:junk:0", "x" * 9000, "price:new", "x" * 9000)
        self.advance(1)
        self.assertEqual(self.shop("GET", "price:junk:0"), b"x" * 9000)

    def test_an_overwrite_needs_room_only_for_its_growth(self) -> None:
        """An overwrite arrives although the target has no room for a second copy."""
        self.start(shop=Settings(data_bytes_max=200_000))
        self.office("SET", "price:long", "x" * 150_000)
        self.advance(1)
        self.shop("SET", "own", "x" * 40_000)
        self.office("SET", "price:long", "y" * 155_000)
        self.chain.reach("behind")
        self.shop("DEL", "own")
        self.chain.reach("live")
        self.assert_mirrored()

    def test_refused_keys_wait_for_room(self) -> None:
        """The link does not fetch refused keys again just to see whether they fit."""
        self.flood()
        self.advance(5)
        self.forget_calls()
        self.advance(60)
        self.assertEqual(self.calls_of(ReadKeys), [])

    def test_a_restart_finds_the_refused_keys(self) -> None:
        """A new link counts them, and copies them when there is room."""
        self.flood()
        self.chain.stop_link(self.shop.nodes()[0])
        self.advance(5)
        self.assertGreater(self.chain.reach("behind").waiting, 10)
        self.office("DEL", *[f"price:junk:{n}" for n in range(15)])
        self.chain.reach("live")
        self.assert_mirrored()

    def test_a_lost_answer_names_the_refused_keys(self) -> None:
        """The key arrives, although the link never hears of its refusal."""
        self.start(office=Settings(data_bytes_max=100_000))
        self.office("SET", "own", "x" * 85_000)
        lost = iter([0.0])
        self.chain.loses = lambda c: next(lost, None) if hasattr(c, "changes") else None
        self.shop("SET", "sale:1", "x" * 10_000)
        self.advance(10)
        self.office("DEL", "own")
        self.advance(35)
        self.assert_mirrored()

    def test_a_name_that_is_too_long(self) -> None:
        """
        A key whose name is too long for the target stops no other key.  The status
        names the key until it is deleted.
        """
        self.start()
        long = "sale:" + "x" * 4090
        self.shop("MSET", long, 1, "sale:short", 2)
        self.assertIn("sale:xxx", self.chain.reach("behind").rules[1].reason)
        self.assertEqual(self.office("KEYS", "shop7:sale:*"), [b"shop7:sale:short"])
        self.chain.stop_link(self.shop.nodes()[0])
        self.advance(5)
        self.assertIn("sale:xxx", self.chain.reach("behind").rules[1].reason)
        self.shop("DEL", long)
        self.chain.reach("live")

    def test_more_refused_keys_than_the_link_remembers(self) -> None:
        """The refused keys arrive when there is room, although one key never will."""
        self.patch(wanted_keys, "BLOCKED_MAX", 4)
        self.start(office=Settings(data_bytes_max=100_000))
        self.office("SET", "own", "x" * 95_000)
        self.shop("SET", "sale:" + "x" * 4090, 1)
        self.advance(1)
        write_many(self.shop, "sale:", 10)
        self.chain.reach("behind")
        self.office("DEL", "own")
        self.advance(30)
        self.assertEqual(len(self.office("KEYS", "shop7:sale:*")), 10)
