"""Head office changes the rules of a running shop."""

from __future__ import annotations

from functools import partial
from typing import Any

from msgspec import json
from twisted.internet.defer import ensureDeferred

from tests.support.links.fleet_cases import (
    OFFERS,
    ORDERS,
    PRICES,
    SALES,
    FleetCase,
    delay_of_batch,
)
from twisted_kvs.cli.admin.hold_table import effects
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.core.messages.link_changes import LinkRemoval
from twisted_kvs.links.calls.queues import LastReceived
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.links.fleet.follower import Follower
from twisted_kvs.simulation.world.redis_client import RefusedCommand


class RuleChangeTests(FleetCase):
    """Rules start and stop while the shop runs."""

    def test_new_pull(self) -> None:
        """The keys arrive, are read-only, and stay so after a restart without line."""
        self.start()
        self.office("SET", "offer:1", "a")
        self.assertEqual(self.follow(add=[OFFERS]).setup, "latest")
        self.assertEqual(self.shop("GET", "offer:1"), b"a")
        self.chain.cut_line()
        self.shop.kill()
        self.shop.start()
        self.advance(5)
        self.assertRaises(RefusedCommand, self.shop, "SET", "offer:1", "b")

    def test_dry_run(self) -> None:
        """A dry run names the change, and makes none."""
        self.start()
        [link] = self.chain.set(add=[OFFERS], drop=[PRICES], dry_run=True).links
        self.assertEqual(link.changes, ["drop pull price:", "add pull offer:"])
        self.assertNotIn(OFFERS, [one.rule for one in self.at_office().rules])

    def test_dropped_mirror_is_new_when_it_returns(self) -> None:
        """The keys of dropped mirrors stay as ordinary ones, so the rules then hold."""
        self.start()
        self.office("SET", "price:1", "a")
        self.shop("SET", "sale:1", "a")
        self.advance(5)
        self.follow(drop=[PRICES, SALES])
        self.shop("SET", "price:own", "b")
        self.office("SET", "shop7:sale:own", "b")
        link = self.follow("held", add=[PRICES, SALES])
        self.advance(15)
        held = [one.rule for one in self.at_office().rules if one.hold]
        self.assertEqual((link.state, held), ("held", [PRICES, SALES]))
        self.assertEqual(self.shop("GET", "price:own"), b"b")
        self.chain.resume("continue", end=self.office)
        self.chain.reach("live", limit_s=60)
        self.assert_mirrored()

    def test_drop_ends_an_open_stream(self) -> None:
        """No price that is written after the drop reaches the shop."""
        self.start()
        self.chain.set(drop=[PRICES])
        self.office("SET", "price:1", "a")
        self.advance(10)
        self.assertIsNone(self.shop("GET", "price:1"))

    def test_batch_in_flight_arrives_once(self) -> None:
        """An order whose answer is lost around the drop is at exactly one end."""
        for late_s in 0.0, 9.0:
            self.start()
            self.chain.loses = partial(delay_of_batch, late_s)
            self.shop("LPUSH", "orders", "one")
            self.advance(0.06)
            self.chain.cut_line()
            self.chain.set(drop=[ORDERS])
            self.advance(1)
            self.chain.heal()
            self.advance(30)
            ends = self.shop.queue("orders"), self.office.queue("orders")
            self.assertEqual(ends, ([b"one"], []) if late_s else ([], [b"one"]))

    def test_pause(self) -> None:
        """Nothing moves during a pause, and all does soon after a long one."""
        self.start()
        self.chain.set(paused=True)
        self.office("SET", "price:1", "a")
        self.shop("LPUSH", "orders", "one")
        self.advance(300)
        self.assertTrue(self.at_office().is_paused)
        self.assertEqual(
            (self.shop("GET", "price:1"), self.office("LLEN", "orders")), (None, 0)
        )
        self.follow(paused=False)
        self.assertEqual(
            (self.shop("GET", "price:1"), self.office("LLEN", "orders")), (b"a", 1)
        )

    def test_more_rules_allow_more_calls(self) -> None:
        """The limit for a shop's calls at once grows with the rules that it gets."""
        self.start()
        self.follow(add=[Rule("pull", f"{number}:") for number in range(8)])
        [line] = self.chain.lines.values()
        calls = [ensureDeferred(line.ask(LastReceived(ORDERS))) for _ in range(20)]
        self.advance(1)
        for call in calls:
            self.successResultOf(call)

    def test_invalid_change(self) -> None:
        """A rule that overlaps with one of the shop, or a wrong drop, is refused."""
        self.start()
        self.assertRaises(BadRequest, self.chain.set, add=[Rule("pull", "sale:x")])
        self.assertRaises(BadRequest, self.chain.set, drop=[OFFERS])
        self.assertRaises(BadRequest, self.chain.set, office=["ftp://somewhere"])


class NameTests(FleetCase):
    """A rule has a name of its own at head office."""

    def test_own_prices(self) -> None:
        """A shop gets its own prices under the name that all shops use."""
        self.start()
        self.office("SET", "shop7:price:1", "own")
        self.office("SET", "price:1", "common")
        self.advance(3)
        self.follow("held", add=[Rule("pull", "price:", at_office="{shop}:price:")])
        self.chain.resume("continue", end=self.office)
        self.chain.reach("live", limit_s=60)
        self.assertEqual(self.shop("GET", "price:1"), b"own")

    def test_same_list_at_both_ends(self) -> None:
        """Each job arrives once while a queue gets the name that Celery needs."""
        self.start()
        self.chain.delay_s = 0.3
        for number in range(60):
            self.office("LPUSH", "shop7:jobs", number)
            self.advance(0.2)
            if number == 20:
                jobs = Rule("receive", "{shop}:jobs", at_office="{shop}:jobs")
                self.chain.set(add=[jobs], drop=[Rule("receive", "jobs")])
        self.advance(20)
        arrived = self.shop.queue("jobs") + self.shop.queue("shop7:jobs")
        self.assertEqual([*map(int, arrived)], [*range(60)])
        self.assertTrue(self.shop.queue("shop7:jobs"))


class AllowanceTests(FleetCase):
    """Head office takes out of a shop only what the shop's file allows."""

    def test_push_needs_its_prefix(self) -> None:
        """The allowed rule runs; the other is named by the answer and the status."""
        self.start(allow=("stock:",))
        self.shop("MSET", "stock:a:1", "1", "session:1", "secret")
        rules = [Rule("push", "stock:a:"), Rule("push", "session:")]
        [answer] = self.chain.set(add=rules).links
        self.advance(15)
        self.assertEqual(self.office("KEYS", "shop7:*"), [b"shop7:stock:a:1"])
        link = self.at_office()
        self.assertEqual((link.state, link.setup), ("behind", "refused"))
        self.assertEqual(answer.warnings, [link.setup_reason])
        self.assertIn("--allow session:", link.setup_reason)

    def test_file_of_0_8_0(self) -> None:
        """Such a file allows no new rule, until the shop adds the field."""
        self.start(allow=None)
        self.office("SET", "offer:1", "a")
        self.assertEqual(self.follow("behind", add=[OFFERS]).setup, "refused")
        self.assertIsNone(self.shop("GET", "offer:1"))
        self.chain.allow = ()
        self.chain.stop_link(self.shop.nodes()[0])
        self.advance(15)
        self.assertEqual(self.shop("GET", "offer:1"), b"a")

    def test_pull_does_not_reach_the_shops_own_keys(self) -> None:
        """Head office neither sees their names, nor can it have them deleted."""
        self.start()
        self.shop("SET", "session:secret", "1")
        self.follow("held", add=[Rule("pull", "session:")])
        self.chain.resume("continue", end=self.office)
        self.advance(30)
        self.assertEqual(self.shop("GET", "session:secret"), b"1")
        [line] = self.chain.lines.values()
        self.assertNotIn("secret", repr(line.calls))
        self.chain.resume("continue")
        self.chain.reach("live")
        self.assertIsNone(self.shop("GET", "session:secret"))

    def test_held_pull_leaves_the_keys_writable(self) -> None:
        """A mistaken pull stops no session, and is read-only once it goes on."""
        self.start()
        self.shop("SET", "session:1", "a")
        link = self.follow("held", add=[Rule("pull", "session:")])
        self.chain.set(add=[OFFERS])
        self.advance(15)
        self.assertEqual(self.shop.client().ask("SET", "session:2", "b"), "OK")
        self.assertIn(
            "has no effect",
            effects([json.decode(json.encode(link))], "continue", 0),
        )
        self.chain.resume("continue")  # Its preview has not counted the second session.
        self.advance(10)
        self.assertEqual(self.shop("GET", "session:2"), b"b")
        self.chain.resume("continue")
        self.chain.reach("live")
        self.assertRaises(RefusedCommand, self.shop, "SET", "session:3", "c")

    def test_choice_deletes_no_later_key(self) -> None:
        """While a choice waits for the line, the shop takes no key that it deletes."""
        for prefix in "unknown", "allowed", "pulled before":
            self.start(allow=("offer:",) if prefix == "allowed" else ())
            if prefix == "pulled before":
                self.follow(add=[OFFERS])
                self.follow(drop=[OFFERS])
            self.shop("SET", "offer:1", "a")
            self.follow("held", add=[OFFERS])
            end = self.shop if prefix == "unknown" else self.office
            self.chain.resume("continue", end=end)
            self.chain.cut_line()
            self.advance(8)
            reply = self.shop.client().ask("SET", "offer:2", "b")
            self.assertIsInstance(reply, RefusedCommand)

    def test_key_written_while_a_pull_begins(self) -> None:
        """A write just before the keys become read-only makes the rule hold."""
        claim = Follower.claim

        async def write_first(follower: Follower, pull: Rule) -> bool:
            if pull == OFFERS:
                store = LinkStore(self.shop.nodes()[0])
                await store.run((0, [b"SET", b"offer:own", b"a"]))
            return await claim(follower, pull)

        self.patch(Follower, "claim", write_first)
        self.start()
        self.follow("held", add=[OFFERS])
        self.assertEqual(self.shop("GET", "offer:own"), b"a")


class RestoredSetupTests(FleetCase):
    """A restore of head office brings old rules back."""

    def setUp(self) -> None:
        self.start()
        disks = self.office.snapshot()
        self.follow(drop=[SALES], add=[OFFERS])
        self.shop("SET", "sale:1", "private")
        self.office.restore(disks)
        self.advance(40)

    def test_shop_does_not_follow(self) -> None:
        """No number of later changes makes the shop take the old rules."""
        for number in range(3):
            [answer] = self.chain.set(add=[Rule("pull", f"{number}:")]).links
        self.advance(30)
        self.assertEqual(self.at_office().setup, "differs")
        self.assertIn("--keep shop", answer.warnings[0])
        self.assertIsNone(self.office("GET", "shop7:sale:1"))

    def test_keep_shop(self) -> None:
        """Head office takes over the rules that the shop has."""
        self.chain.set(keep="shop")
        self.advance(30)
        link = self.at_office()
        rules = [one.rule for one in link.rules]
        self.assertEqual(
            (link.setup, OFFERS in rules, SALES in rules), ("latest", True, False)
        )

    def test_keep_office(self) -> None:
        """The shop takes the restored rules."""
        self.chain.set(keep="office")
        self.advance(30)
        self.assertEqual(self.at_office().setup, "latest")
        self.assertEqual(self.office("GET", "shop7:sale:1"), b"private")


class RemovalTests(FleetCase):
    """A shop is removed without an auth file."""

    def remove(self, **fields: Any) -> Any:
        removing = self.office.links().remove(LinkRemoval(["shop7"], **fields))
        return self.chain.machines.wait(ensureDeferred(removing), limit_s=30)

    def test_keys_can_be_deleted(self) -> None:
        """The shop stays out, and only its own keys go, also by a later request."""
        self.start()
        self.shop("MSET", "sale:1", "a", "sale:2", "b")
        self.shop("LPUSH", "orders", "one")
        self.office("SET", "price:1", "a")
        self.advance(3)
        self.remove()
        self.office("LPUSH", "shop7:jobs", "job")
        self.advance(20)
        self.assertIsNone(self.chain.status(self.office))
        self.assertIn("was removed", self.chain.reach("cut").rules[0].reason)
        self.assertEqual(self.office("DEL", "shop7:sale:1"), 1)
        self.assertEqual(self.remove(delete_keys=True).deleted_keys, 2)
        self.assertEqual(self.office("KEYS", "[^~]*"), [b"orders", b"price:1"])
