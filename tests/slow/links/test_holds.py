"""A link holds if an end was restored or replaced, until an operator chooses."""

from __future__ import annotations

from twisted.internet.defer import ensureDeferred

from tests.support.links.chain import Chain, ChainCase, Cluster
from tests.support.links.mirror_cases import fill_hash
from twisted_kvs.core.errors import ConditionFailed
from twisted_kvs.links.calls.mirrors import ReadPart
from twisted_kvs.links.calls.reports import Hold
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.web.link_api import Resume


class HoldTests(ChainCase):
    """Both ends have written "a", then a snapshot was taken, and they wrote "b"."""

    def setUp(self) -> None:
        self.start()
        self.write("a")
        self.disks = {end: end.snapshot() for end in (self.shop, self.office)}
        self.write("b")

    def write(self, name: str) -> None:
        self.office("SET", f"price:{name}", 1)
        self.shop("SET", f"sale:{name}", 1)
        self.shop("LPUSH", "orders", name)
        self.office("LPUSH", "shop7:jobs", name)
        self.advance(1)

    def holds(self, end: Cluster | None = None) -> dict[str, Hold]:
        found = self.chain.reach("held", end=end)
        return {one.rule.kind: one.hold for one in found.rules if one.hold}

    def test_an_empty_shop(self) -> None:
        """Head office keeps the sales; both ends say what each choice would do."""
        self.shop.restore()
        self.office("LPUSH", "shop7:jobs", "c")
        self.advance(60)
        for end in self.shop, self.office:
            holds = self.holds(end)
            self.assertEqual(holds.keys(), {"push", "send", "receive"})
            self.assertEqual(holds["push"].deletes, 2)
            self.assertEqual(holds["receive"].lost, 2)
        self.assertEqual(len(self.office.contents("shop7:sale:")), 2)
        self.assertEqual(self.office.queue("shop7:jobs"), [b"c"])
        self.assertEqual(len(self.shop.contents("price:")), 2)

    def test_a_fill(self) -> None:
        """A new shop gets its keys from head office, and keeps those that it has."""
        self.shop("RPUSH", "sale:list", *range(1500))
        self.advance(3)
        self.shop.restore()
        self.advance(1)
        self.shop("MSET", "sale:b", "new", "sale:c", "new")
        self.shop("LPUSH", "orders", "c")
        self.chain.resume("fill", end=self.office)
        self.chain.reach("live")
        self.assert_mirrored()
        self.assertEqual(self.shop("LLEN", "sale:list"), 1500)
        sales = self.shop("MGET", "sale:a", "sale:b", "sale:c")
        self.assertEqual(sales, [b"1", b"new", b"new"])
        self.assertEqual(self.office.queue("orders"), [b"a", b"b", b"c"])

    def test_a_fill_publishes_no_part_of_a_write(self) -> None:
        """Head office's hash changes during the copy, and no patch will follow."""
        fill_hash(self.shop, "sale:all")
        self.chain.reach("live")
        self.advance(10)
        self.shop.restore()
        self.chain.delay_s, fields = 0.1, [f"f{n}" for n in range(20)]
        line = self.chain.lines

        def has_read_a_part() -> bool:
            return any(type(c) is ReadPart for x in line.values() for c in x.calls)

        self.chain.resume("fill", end=self.office)
        self.assertTrue(self.advance(30, until=has_read_a_part))
        self.advance(0.15)
        words = [word.encode() for one in fields for word in (one, "new")]
        writing = LinkStore(self.office.nodes()[0]).run(
            (0, [b"HSET", b"shop7:sale:all", *words])
        )
        self.chain.machines.wait(ensureDeferred(writing))
        self.chain.reach("live", limit_s=90)
        self.assertEqual(self.shop("HMGET", "sale:all", *fields), [b"new"] * 20)

    def test_a_restored_shop(self) -> None:
        """To continue deletes the sales that the shop has lost."""
        self.shop.restore(self.disks[self.shop])
        holds = self.holds()
        self.assertEqual(len(self.office.contents("shop7:sale:")), 2)
        self.assertEqual(holds["push"].examples, ["sale:b"])
        self.chain.resume("continue")
        self.chain.reach("live")
        self.assertEqual([*self.office.contents("shop7:sale:")], [b"a"])
        self.assert_mirrored()

    def test_a_restored_office(self) -> None:
        """The shop keeps its prices, the sales heal, and the lost order is counted."""
        self.office.restore(self.disks[self.office])
        holds = self.holds(self.office)
        self.assertEqual(holds.keys(), {"pull", "send", "receive"})
        self.assertEqual((holds["pull"].deletes, holds["send"].lost), (1, 1))
        self.assertEqual(len(self.shop.contents("price:")), 2)
        self.assertEqual(len(self.office.contents("shop7:sale:")), 2)
        self.chain.resume("continue", end=self.office)
        self.chain.reach("live")
        self.write("c")
        self.assert_mirrored()
        self.assertEqual(self.office.queue("orders"), [b"a", b"c"])

    def test_elements_that_would_repeat(self) -> None:
        """A restored list keeps what it has sent before, and the hold counts it."""
        self.chain.cut_line()
        self.advance(1)
        self.shop("LPUSH", "orders", "c", "d")
        disks = self.shop.snapshot()
        self.chain.heal()
        self.advance(8)
        self.shop.restore(disks)
        self.assertEqual(self.holds()["send"].repeats, 2)
        self.assertEqual(self.office.queue("orders"), [b"a", b"b", b"c", b"d"])

    def test_a_choice_counts_once(self) -> None:
        """After the next replacement the link holds again."""
        self.shop.restore()
        old = [one.id for one in self.holds().values()]
        self.chain.resume("fill", end=self.office)
        self.chain.reach("live")
        self.write("c")
        self.shop.restore()
        self.assertEqual(self.holds(self.office)["push"].deletes, 3)
        late = self.office.links().resume(Resume({"shop7": old}, "continue"))
        with self.assertRaises(ConditionFailed):
            self.chain.machines.wait(ensureDeferred(late))

    def test_a_choice_for_outdated_counts(self) -> None:
        """A queue holds again if head office has changed since the shop counted."""
        self.office.restore()
        before = self.holds()
        self.assertEqual(before["send"].lost, 2)
        self.chain.cut_line()
        self.office.restore(self.disks[self.office])
        choice = Resume({"shop7": [one.id for one in before.values()]}, "continue")
        self.chain.machines.wait(ensureDeferred(self.shop.links().resume(choice)))
        self.chain.heal()
        self.advance(30)
        holds = self.holds()
        self.assertEqual(holds.keys(), {"send", "receive"})
        self.assertEqual(holds["send"].lost, 1)
        self.chain.resume("continue")
        self.chain.reach("live")

    def test_restarts_do_not_hold(self) -> None:
        """Neither do many crashes of head office during one cut."""
        self.chain.cut_line()
        for n in range(12):
            self.office.kill()
            self.office.start()
            self.advance(5)
            self.office("SET", "price:a", n)
        self.advance(120)
        self.chain.heal()
        self.chain.reach("live")
        self.assert_mirrored()


class FirstContactTests(ChainCase):
    """A mirror that has keys before its first copy."""

    def test_keys_of_the_target(self) -> None:
        """They are not deleted without a choice."""
        chain = Chain()
        chain.cut_line()
        chain.advance(2)
        chain.office("SET", "shop7:sale:old", 1)
        chain.heal()
        [held] = [one for one in chain.reach("held").rules if one.hold]
        self.assertIn("head office has keys with this prefix", held.reason)
        self.assertEqual(chain.office("EXISTS", "shop7:sale:old"), 1)
