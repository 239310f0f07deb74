"""A preview counts what is there now, and a choice does no more than it has shown."""

from __future__ import annotations

from typing import Any

from click.exceptions import Exit
from twisted.internet.defer import ensureDeferred

from tests.support.links.chain import ChainCase, Cluster
from tests.support.links.mirror_cases import fill_hash, write_each_type, write_many
from tests.support.links.terminal import Terminal
from twisted_kvs.cli.commands.link_resume import resume
from twisted_kvs.core.errors import BadRequest, Forbidden
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.links.calls.checks import ListDigests
from twisted_kvs.links.calls.mirrors import Load
from twisted_kvs.links.calls.reports import Choice, Hold
from twisted_kvs.web.link_api import Resume, SomeLinks

MIRRORS = LinkRules("shop7", pull=("price:",), push=("sale:",))


class ChoiceCase(ChainCase):
    """A link with two mirrors, of which one holds at a time."""

    def setUp(self) -> None:
        self.start(MIRRORS)

    def wait(self, work: Any) -> Any:
        return self.chain.machines.wait(ensureDeferred(work), limit_s=5)

    def hold(self) -> Hold:
        found = self.chain.reach("held", end=self.office)
        [hold] = [one.hold for one in found.rules if one.hold]
        return hold

    def preview(self) -> Hold:
        """Return the hold after a new count, as ``kvs link resume`` shows it."""
        self.hold()
        request = self.wait(self.office.links().count(SomeLinks([])))
        for _ in range(30):
            if request in (hold := self.hold()).counted_for:
                return hold
        raise self.failureException("the link does not count again")

    def choose(self, hold: Hold, choice: Choice, end: Cluster | None = None) -> None:
        links = (end or self.office).links()
        self.wait(links.resume(Resume({"shop7": [hold.id]}, choice)))

    def go_on(self, choice: Choice) -> None:
        self.choose(self.preview(), choice)
        self.chain.reach("live", limit_s=90)
        self.assert_mirrored()

    def holds_again(self, hold: Hold, choice: Choice) -> Hold:
        self.choose(hold, choice)
        self.advance(40)
        again = self.hold()
        self.assertNotEqual(again.id, hold.id)
        return again

    def replace_shop(self, disks: Any = None) -> None:
        self.chain.reach("live")
        self.advance(3)
        self.shop.restore(disks)
        self.advance(0.05, until=lambda: bool(self.shop.primaries()))


class PreviewTests(ChoiceCase):
    """Head office is restored, and lacks the price ``new``."""

    def setUp(self) -> None:
        super().setUp()
        write_each_type(self.office, "price:", 3)
        fill_hash(self.office, "price:all")
        self.office("MSET", "price:a", 1, "price:b", 1)
        self.advance(5)
        disks = self.office.snapshot()
        self.office("MSET", "price:new", 2, "price:a", 2)
        self.advance(2)
        self.office.restore(disks)

    def test_equal_keys_do_not_count(self) -> None:
        hold = self.preview()
        self.assertEqual((hold.deletes, hold.examples), (1, ["price:new"]))
        self.assertEqual((hold.replaces, hold.replaced_examples), (1, ["price:a"]))

    def test_a_preview_counts_anew(self) -> None:
        self.preview()
        self.office("MSET", "price:new", 2, "price:a", 2)
        self.office("HSET", "price:all", "f7", "other")
        hold = self.preview()
        self.assertEqual((hold.deletes, hold.replaced_examples), (0, ["price:all"]))

    def test_a_choice_that_would_do_more_holds_again(self) -> None:
        shown = self.preview()
        self.office("DEL", "price:b")
        self.assertEqual(self.holds_again(shown, "continue").deletes, 2)
        self.assertEqual(self.shop("MGET", "price:b", "price:new"), [b"1", b"2"])

    def test_an_outage_does_not_replace_the_counts_of_a_preview(self) -> None:
        shown = self.preview()
        self.chain.cut_line()
        self.office("DEL", "price:b")
        self.advance(10)
        self.chain.heal()
        self.advance(40)
        self.assertEqual(self.hold().id, shown.id)

    def test_a_choice_that_would_do_less_goes_on(self) -> None:
        shown = self.preview()
        self.office("SET", "price:new", 2)
        self.choose(shown, "continue")
        self.chain.reach("live")
        self.assert_mirrored()

    def test_a_busy_owner_needs_one_more_choice(self) -> None:
        shown = self.preview()
        self.assertFalse(shown.is_open)
        self.office("SET", "price:b", 3)
        again = self.holds_again(shown, "continue")
        self.assertTrue(again.is_open)
        self.office("SET", "price:text", 3)
        self.choose(again, "continue")
        self.chain.reach("live")
        self.assert_mirrored()

    def test_an_open_choice_does_not_cover_another_restore(self) -> None:
        shown = self.preview()
        self.office("SET", "price:b", 3)
        again = self.holds_again(shown, "continue")
        self.chain.cut_line()
        self.office.restore()
        self.advance(5)
        self.choose(again, "continue", self.shop)
        self.chain.heal()
        self.advance(40)
        self.assertGreater(self.hold().deletes, 10)
        self.assertEqual(self.shop("GET", "price:b"), b"1")

    def test_an_open_choice_does_not_cover_a_restore_between_two_reports(self) -> None:
        shown = self.preview()
        self.office("SET", "price:b", 3)
        again = self.holds_again(shown, "continue")
        self.office.restore()
        self.advance(5)
        self.choose(again, "continue", self.shop)
        self.advance(40)
        self.assertEqual(self.shop("GET", "price:b"), b"1")

    def test_newer_prices_return(self) -> None:
        self.office("HSET", "price:all", "f7", "older")
        self.office("SET", "price:later", 3)
        expected = self.shop.contents("price:") | self.office.contents("price:later")
        self.go_on("take-back")
        self.assertEqual(self.office("MGET", "price:new", "price:a"), [b"2", b"2"])
        expected[b"later"] = expected.pop(b"")
        self.assertEqual(self.office.contents("price:"), expected)

    def test_a_price_that_is_set_after_the_preview_is_not_taken_back(self) -> None:
        shown = self.preview()
        self.office("SET", "price:b", 3)
        self.assertEqual(self.holds_again(shown, "take-back").replaces, 2)
        self.assertEqual(self.office("MGET", "price:a", "price:b"), [b"1", b"3"])

    def test_only_head_office_lets_a_shop_write_its_prices(self) -> None:
        def is_refused() -> bool:
            line = self.chain.lines[self.shop.nodes()[0]]
            try:
                self.wait(line.ask(Load(Rule("pull", "price:"))))
            except Forbidden:
                return True
            return False

        hold = self.preview()
        self.assertRaises(BadRequest, self.choose, hold, "take-back", self.shop)
        self.assertTrue(is_refused())
        self.choose(hold, "take-back")
        self.assertFalse(is_refused())
        self.chain.reach("live", end=self.office, limit_s=90)
        self.assertTrue(is_refused())


class CommandTests(ChoiceCase):
    """``kvs link resume`` at a restored head office, which lacks one price."""

    def setUp(self) -> None:
        super().setUp()
        self.office("MSET", "price:a", 1, "price:b", 1)
        self.advance(3)
        disks = self.office.snapshot()
        self.office("SET", "price:new", 2)
        self.advance(2)
        self.office.restore(disks)
        self.hold()

    def resume(self, *words: str) -> None:
        Terminal(self.chain, self.office).run_command(resume, "shop7", *words)

    def assert_needs_another_look(self) -> None:
        self.assertRaises(Exit, self.resume, "--continue")
        self.advance(20)
        self.assertEqual(self.shop("GET", "price:b"), b"1")
        self.resume("--continue")
        self.chain.reach("live")
        self.assert_mirrored()

    def test_a_restart_of_the_shop_after_the_preview(self) -> None:
        self.resume()
        self.office("DEL", "price:b")
        self.shop.kill()
        self.shop.start()
        self.advance(30)
        self.assert_needs_another_look()

    def test_a_preview_of_a_shop_that_is_cut_off(self) -> None:
        self.chain.cut_line()
        self.advance(20)
        self.office("DEL", "price:b")
        self.resume()
        self.chain.heal()
        self.advance(30)
        self.assert_needs_another_look()

    def test_a_choice_without_a_preview_counts_first(self) -> None:
        self.office("DEL", "price:b")
        self.resume("--continue")
        self.chain.reach("live")
        self.assert_mirrored()


class FillTests(ChoiceCase):
    """A shop has sold 5,000 teas."""

    def setUp(self) -> None:
        super().setUp()
        self.shop("INCRBY", "sale:tea", 4000)
        self.advance(1)
        self.disks = self.shop.snapshot()
        self.shop("INCRBY", "sale:tea", 1000)
        self.shop("SET", "sale:day", "monday")

    def test_a_new_machine_sells_at_once(self) -> None:
        self.replace_shop()
        self.shop("INCR", "sale:tea")
        hold = self.preview()
        self.assertEqual((hold.deletes, hold.replaces, hold.adds), (1, 1, 1))
        self.shop("INCR", "sale:tea")
        self.choose(hold, "fill")
        self.chain.reach("live")
        self.assertEqual(self.office("GET", "shop7:sale:tea"), b"5002")
        self.assertEqual(self.shop("INCR", "sale:tea"), 5003)

    def test_each_kind_of_total(self) -> None:
        def sell() -> None:
            self.shop("INCRBYFLOAT", "sale:euros", "0.25")
            self.shop("SET", "sale:django", 0, "NX")
            self.shop("INCR", "sale:django")
            self.shop("HINCRBY", "sale:hash", "tea", 2)
            self.shop("HINCRBY", "sale:large", "tea", 3)
            self.shop("ZINCRBY", "sale:zset", "1.5", "tea")

        fill_hash(self.shop, "sale:large")
        sell()
        self.shop("SADD", "sale:set", "ann")
        self.shop("PFADD", "sale:guests", "ann")
        self.shop("HSET", "sale:hash", "name", "old")
        self.replace_shop()
        sell()
        self.shop("SADD", "sale:set", "bob")
        self.shop("PFADD", "sale:guests", "bob")
        self.shop("EXPIRE", "sale:euros", 1000)
        hold = self.preview()
        self.assertEqual(hold.replaces, hold.adds)
        self.go_on("fill")
        shop = self.shop
        self.assertEqual(shop("MGET", "sale:euros", "sale:django"), [b"0.5", b"2"])
        self.assertGreater(shop("TTL", "sale:euros"), 0)
        self.assertEqual(shop("HMGET", "sale:hash", "tea", "name"), [b"4", b"old"])
        self.assertEqual(shop("HGET", "sale:large", "tea"), b"6")
        self.assertEqual(shop("HLEN", "sale:large"), 3001)
        self.assertEqual(float(shop("ZSCORE", "sale:zset", "tea")), 3)
        self.assertEqual(shop("SCARD", "sale:set"), 2)
        self.assertEqual(shop("PFCOUNT", "sale:guests"), 2)

    def test_a_restored_total_is_not_added(self) -> None:
        self.replace_shop(self.disks)
        self.shop("INCR", "sale:tea")
        hold = self.preview()
        self.assertEqual((hold.replaced_examples, hold.adds), (["sale:tea"], 0))
        self.go_on("fill")
        self.assertEqual(self.shop("GET", "sale:tea"), b"4001")

    def test_a_former_machine_adds_nothing(self) -> None:
        for total in b"5001", b"5002":
            self.replace_shop()
            self.shop("INCR", "sale:tea")
            self.go_on("fill")
            self.assertEqual(self.shop("GET", "sale:tea"), total)
        self.replace_shop(self.disks)
        hold = self.preview()
        self.assertEqual((hold.replaced_examples, hold.adds), (["sale:tea"], 0))
        self.go_on("fill")
        self.assertEqual(self.shop("GET", "sale:tea"), b"4000")

    def test_a_restored_shop_takes_its_total_back(self) -> None:
        self.replace_shop(self.disks)
        self.go_on("take-back")
        sales = self.shop("MGET", "sale:tea", "sale:day")
        self.assertEqual(sales, [b"5000", b"monday"])

    def test_an_imported_total_is_not_added(self) -> None:
        self.replace_shop()
        self.shop("SET", "sale:tea", 4000)
        self.shop("INCR", "sale:tea")
        self.assertEqual(self.preview().adds, 0)

    def test_a_key_that_is_set_after_the_preview(self) -> None:
        self.replace_shop()
        shown = self.preview()
        self.shop("SET", "sale:day", "tuesday")
        again = self.holds_again(shown, "fill")
        self.assertEqual(again.replaced_examples, ["sale:day"])
        self.assertEqual(self.office("GET", "shop7:sale:day"), b"monday")

    def sell_during_the_fill(self, *command: str) -> None:
        write_many(self.shop, "sale:a", 3000)
        self.shop("MSET", "sale:z", "old", "sale:zz", 7)
        self.replace_shop()
        self.chain.delay_s = 0.3
        self.choose(self.preview(), "fill")
        while not self.shop("EXISTS", "sale:a00000"):
            self.advance(0.1)
        self.assertEqual(self.shop("EXISTS", "sale:z", "sale:zz"), 0)
        self.shop(*command)

    def test_a_key_that_is_set_during_the_fill(self) -> None:
        self.sell_during_the_fill("SET", "sale:z", "new")
        self.advance(90)
        self.assertEqual(self.hold().replaced_examples, ["sale:z"])
        self.assertEqual(self.office("GET", "shop7:sale:z"), b"old")

    def test_a_sale_during_the_fill_counts_once_across_cuts(self) -> None:
        self.sell_during_the_fill("INCR", "sale:zz")
        self.chain.cut_repeatedly(up_s=9, down_s=1)
        self.advance(60)
        self.chain.heal()
        self.chain.reach("live", limit_s=120)
        self.assertEqual(self.office("GET", "shop7:sale:zz"), b"8")

    def test_a_restart_after_the_addition_adds_nothing_more(self) -> None:
        self.replace_shop()
        self.shop("INCR", "sale:tea")
        self.choose(self.preview(), "fill")
        self.chain.delay_s = 0.5
        while self.shop("GET", "sale:tea") != b"5001":
            self.advance(0.1)
        self.shop.kill()
        self.shop.start()
        self.advance(40)
        self.go_on("fill")
        self.assertEqual(self.shop("GET", "sale:tea"), b"5001")

    def test_a_large_total_is_added_across_a_cut(self) -> None:
        fields = [f"f{n}" for n in range(0, 12_000, 500)]
        fill_hash(self.shop, "sale:large", 12_000, "7")
        self.replace_shop()
        for field in fields:
            self.shop("HINCRBY", "sale:large", field, 1)
        self.choose(self.preview(), "fill")
        while self.shop("HLEN", "sale:large") == len(fields):
            self.advance(0.005)
        self.chain.cut_line()
        self.advance(5)
        self.chain.heal()
        self.chain.reach("live", limit_s=120)
        totals = self.office("HMGET", "shop7:sale:large", *fields)
        self.assertEqual(totals, [b"8"] * len(fields))


class LongChoiceTests(ChoiceCase):
    """Head office is restored, and lacks 6,000 prices."""

    def setUp(self) -> None:
        self.start(MIRRORS, office_nodes=3)
        write_many(self.office, "price:a", 100)
        self.advance(3)
        disks = self.office.snapshot()
        write_many(self.office, "price:b", 6000)
        self.advance(3)
        self.chain.reach("live")
        self.office.restore(disks)
        self.advance(20)

    def prices(self, end: Cluster) -> int:
        return len(end("KEYS", "price:*"))

    def test_a_count_outlasts_cuts(self) -> None:
        hold = self.preview()
        self.chain.delay_s = 1
        self.chain.cut_repeatedly(up_s=10, down_s=1)
        self.choose(hold, "continue")
        self.advance(200)
        self.assertLess(self.prices(self.shop), 6100)

    def test_a_restore_during_the_count_of_a_choice(self) -> None:
        self.choose(self.preview(), "continue", self.shop)
        self.chain.delay_s, calls = 1, self.chain.lines[self.shop.nodes()[0]].calls
        calls.clear()
        while sum(isinstance(one, ListDigests) for one in calls) < 4:
            self.advance(0.1)
        self.chain.cut_line()
        self.office.restore()
        self.advance(10)
        self.chain.delay_s = 0.005
        self.chain.heal()
        self.advance(60)
        self.assertEqual((self.hold().deletes, self.prices(self.shop)), (6100, 6100))

    def test_a_node_dies_with_keys_that_were_taken_back(self) -> None:
        self.choose(self.preview(), "take-back")
        self.chain.delay_s = 1
        first, *others = self.office.nodes()
        while not self.office("EXISTS", "price:b00000"):
            self.advance(0.1)
        self.office.kill(*others)
        while not self.office("EXISTS", "price:b02000"):
            self.advance(0.1)
        self.assertLess(self.prices(self.office), 6100)
        self.office.kill(first, keep_disk=False)
        self.office.start()
        self.advance(90)
        self.assertEqual(self.prices(self.shop), 6100)
