"""A change of a large hash, set or sorted set costs its own size."""

from __future__ import annotations

from msgspec import Raw, json
from twisted.internet.defer import ensureDeferred

from tests.support.links.mirror_cases import COUNT, LineCase, fill_hash
from twisted_kvs.commands import patches
from twisted_kvs.core.errors import BadRequest, TooLarge
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.pages.paths import POSITIONS
from twisted_kvs.core.settings import Settings
from twisted_kvs.links.calls.mirrors import Change, Load, ReadItems, ReadPart, Update
from twisted_kvs.links.ends import repairs
from twisted_kvs.links.shop.mirrors import large_values

HASH = Raw(b'{"kind":"hash"}')
PAGE_BYTES = 4000
"""More than one changed page takes on the line, and a tenth of a whole collection."""


class PatchTests(LineCase):
    """Both ends have a large hash, which is mirrored."""

    def setUp(self) -> None:
        self.start()
        self.keys = (self.office, "price:all"), (self.shop, "sale:all")
        for end, key in self.keys:
            fill_hash(end, key)
        self.advance(3)
        self.assert_mirrored()
        self.forget_calls()

    def assert_cheap(self, *words: str | int) -> None:
        for end, key in self.keys:
            before = self.carried()
            end(words[0], key, *words[1:])
            self.advance(0.5)
            self.assertLess(self.carried() - before, PAGE_BYTES, words)
        self.assert_mirrored()

    def test_each_kind_of_change(self) -> None:
        """A field, a TTL or a field's TTL costs one page, in both directions."""
        self.assert_cheap("HSET", "f7", "new")
        self.assert_cheap("HSET", "unknown", "new")
        self.assert_cheap("HINCRBY", "count", 5)
        self.assert_cheap("HDEL", "f8")
        self.assert_cheap("EXPIRE", 900)
        self.assert_cheap("PERSIST")
        self.assert_cheap("HEXPIRE", 900, "FIELDS", 1, "f9")
        words = "HPEXPIRETIME", "price:all", "FIELDS", 1, "f9"
        self.assertEqual(self.shop(*words), self.office(*words))
        self.assert_cheap("HPERSIST", "FIELDS", 1, "f9")
        self.assertEqual(self.shop(*words), [-1])
        self.assertEqual(self.calls_of(ReadItems), [], "the stream has the items")

    def test_sets_and_sorted_sets(self) -> None:
        """A changed member costs one page."""
        members = [f"{n**7 % 10**18:x}" for n in range(COUNT)]
        self.office("SADD", "price:set", b"\xff", *members)
        self.office("ZADD", "price:zset", *[w for one in members for w in ("0.1", one)])
        self.advance(3)
        before = self.carried()
        self.office("SREM", "price:set", members[5])
        self.office("ZINCRBY", "price:zset", "inf", members[5])
        self.advance(0.5)
        self.assertLess(self.carried() - before, 2 * PAGE_BYTES)
        self.assert_mirrored()

    def test_changes_during_a_cut(self) -> None:
        """Pages that have changed many times travel once, and no others."""
        self.chain.cut_line()
        for n in range(700):
            self.office("HSET", "price:all", f"f{n % 3}", n)
            self.office("SET", f"other:{n}", n)
        self.office("MSET", *[w for n in range(400) for w in (f"price:{n}", "x" * 400)])
        before = self.carried()
        self.chain.heal()
        self.chain.reach("live")
        self.assert_mirrored()
        self.assertEqual(self.calls_of(ReadPart), [])
        self.assertLess(self.carried() - before, 5 * PAGE_BYTES)

    def test_a_change_while_the_shop_is_down(self) -> None:
        """A new link does not know the hash, and compares it instead of copying it."""
        self.shop.kill()
        self.office("HSET", "price:all", "f7", "new")
        self.office("HDEL", "price:all", "f8")
        self.shop.start()
        self.advance(5)
        self.assert_mirrored()
        self.assertEqual(self.calls_of(ReadPart), [])

    def test_a_replaced_hash_appears_at_once(self) -> None:
        """The shop shows no mix of two hashes that have little in common."""
        self.chain.delay_s = 0.05
        fill_hash(self.office, "next", COUNT - 500, "next")
        self.office("RENAME", "next", "price:all")
        shown = set()
        for _ in range(60):
            self.advance(0.05)
            fields = self.shop("HMGET", "price:all", *[f"f{n}" for n in range(20)])
            shown.add(fields.count(b"next"))
        self.assertEqual(shown, {0, 20})
        self.assertEqual(self.calls_of(ReadItems), [], "it is copied, not patched")
        self.assert_mirrored()

    def test_a_hash_replaced_by_a_similar_one(self) -> None:
        """The link compares and patches the hash, although all its pages are new."""
        self.office("COPY", "price:all", "next")
        self.office("HDEL", "next", "f1", "f2")
        self.office("RENAME", "next", "price:all")
        self.advance(3)
        self.assert_mirrored()
        self.assertEqual(self.calls_of(ReadPart), [])

    def test_a_renewal_after_the_copy_has_expired(self) -> None:
        """A patch does not create a hash that has only its own fields."""
        self.office("EXPIRE", "price:all", 3)
        self.advance(1)
        self.chain.cut_line()
        self.office("PERSIST", "price:all")
        self.office("HSET", "price:all", "f7", "new")
        self.advance(3)
        self.assertEqual(self.shop("EXISTS", "price:all"), 0)
        self.chain.heal()
        self.chain.reach("live")
        self.assert_mirrored()

    def test_a_busy_hash_catches_up(self) -> None:
        """A hash that changes during its copy is copied once, and then patched."""
        self.chain.delay_s = 0.1
        fill_hash(self.office, "price:busy")
        for n in range(60):
            self.office("HSET", "price:busy", f"f{n}", "new")
            self.advance(0.1)
        self.assertEqual(self.shop("HGET", "price:busy", "f50"), b"new")
        self.assertEqual([c.cursor for c in self.calls_of(ReadPart)].count("0"), 1)
        self.advance(1)
        self.assert_mirrored()

    def test_a_hash_that_changes_faster_than_spans_are_fetched(self) -> None:
        """
        The mirror catches up after a long write, since the feed has the later pages.
        """
        self.patch(repairs, "CHUNKS_MAX", 1)
        self.chain.delay_s = 0.5
        self.office("HSET", "price:all", *[w for n in range(COUNT) for w in (n, n)])
        for n in range(200):
            self.office("HSET", "price:all", f"f{n}", "new")
            self.advance(0.1)
        status = self.chain.status()
        self.assertEqual(status and status.state, "live")
        self.advance(2)
        self.assert_mirrored()

    def test_a_span_without_positions(self) -> None:
        """Head office refuses it, and does not search for its end."""
        [line], rule = self.chain.lines.values(), Rule("pull", "price:")
        change = Change("all", HASH, True, "shape", [(5, 5)])
        asking = ensureDeferred(line.ask(ReadItems(rule, "", change, 1000)))
        self.assertRaises(BadRequest, self.chain.machines.wait, asking)

    def test_a_ttl_that_is_removed_during_the_copy(self) -> None:
        """The hash arrives, although the parts of its first copy have expired."""
        self.chain.delay_s = 0.5
        fill_hash(self.office, "next")
        self.office("EXPIRE", "next", 3)
        self.office("RENAME", "next", "price:next")
        self.advance(2)
        self.office("PERSIST", "price:next")
        self.advance(30)
        self.assert_mirrored()

    def test_a_patch_with_too_many_items(self) -> None:
        """Head office refuses a patch with more items than a source sends."""
        [line], rule = self.chain.lines.values(), Rule("push", "sale:")

        async def send(count: int) -> None:
            fields = {f"f{n}": "new" for n in range(count)}
            items = Raw(json.encode({"kind": "hash", "value": fields}))
            change = Change("all", HASH, True, "shape", [(0, POSITIONS)], items)
            stored = await line.ask(Load(rule))
            await line.ask(Update(rule, stored, stored.records[0], [change]))

        wait = self.chain.machines.wait
        wait(ensureDeferred(send(900)))
        self.assertEqual(self.office("HVALS", "shop7:sale:all"), [b"new"] * 900)
        self.assertRaises(TooLarge, wait, ensureDeferred(send(COUNT)))


class LaggingSourceTests(LineCase):
    """The stream comes from one member of head office, and calls go to another."""

    def test_a_comparison_waits_for_the_reported_change(self) -> None:
        """The member that lacks the change does not make the hashes seem equal."""
        self.patch(large_values, "SHAPES_MAX", 1)
        self.start(LinkRules("shop7", pull=("price:",)), office_nodes=2)
        for key in "price:unknown", "price:known":
            fill_hash(self.office, key, 1200)
            self.advance(3)
        self.chain.machines.network.cut(*self.office.names)
        self.chain.dials = 1
        self.office("HSET", "price:unknown", "f1", "new")
        self.advance(2)
        self.chain.machines.network.heal()
        self.advance(10)
        self.chain.reach("live")
        self.assertEqual(self.shop("HGET", "price:unknown", "f1"), b"new")


class FullTargetTests(LineCase):
    """A shop has no room for a second copy of a large hash."""

    def test_most_fields_are_deleted_while_the_shop_is_down(self) -> None:
        """The deletes arrive as patches."""
        self.patch(patches, "EXAMINED_MAX", 200)
        self.start(shop=Settings(data_bytes_max=400_000))
        fill_hash(self.office, "price:all")
        self.advance(3)
        self.assert_mirrored()
        self.shop("SET", "own", "x" * 300_000)
        self.shop.kill()
        self.office("HDEL", "price:all", *[f"f{n}" for n in range(COUNT - 1200)])
        self.shop.start()
        self.advance(10)
        self.assertEqual(self.shop("HLEN", "price:all"), 1200)
        self.assert_mirrored()

    def test_a_refused_field_is_deleted(self) -> None:
        """The mirror becomes live again, although the shop has no more room."""
        self.start(shop=Settings(data_bytes_max=400_000))
        fill_hash(self.office, "price:all")
        self.advance(3)
        self.office("HSET", "price:all", "junk", "x" * 500_000)
        self.chain.reach("behind")
        self.office("HDEL", "price:all", "junk")
        self.assertEqual(self.chain.reach("live", limit_s=90).rules[0].repaired, 0)
        self.assert_mirrored()

    def test_a_busy_hash_with_a_refused_field(self) -> None:
        """The hash keeps its old value, and the field is sent again only once."""
        self.start(office=Settings(data_bytes_max=400_000))
        fill_hash(self.shop, "sale:all")
        self.advance(3)
        old = self.office.contents("shop7:sale:")
        self.shop("HSET", "sale:all", "junk", "x" * 500_000)
        for n in range(8):
            self.shop("HSET", "sale:all", "f7", n)
            self.advance(45)
        self.assertEqual(self.office.contents("shop7:sale:"), old)
        sizes = [len(c.items) for call in self.calls_of(Update) for c in call.changes]
        self.assertEqual(sum(size > 500_000 for size in sizes), 2)

    def test_refused_fields_wait_for_enough_room(self) -> None:
        """A little more room does not make the shop upload all of them again."""
        self.start(office=Settings(data_bytes_max=1_000_000))
        fill_hash(self.shop, "sale:all", 1000)
        self.advance(3)
        self.office("SET", "own", "x" * 850_000)
        fill_hash(self.shop, "sale:all", 8000)
        self.advance(10)
        before = self.carried()
        self.office("SET", "own", "x" * 800_000)
        self.advance(35)
        self.assertLess(self.carried() - before, PAGE_BYTES)
        self.office("DEL", "own")
        self.chain.reach("live", limit_s=60)
        self.assert_mirrored()
