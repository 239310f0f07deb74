"""What ``kvs link set`` has changed also holds for the files that connect later."""

from __future__ import annotations

from typing import Any

import trustme
from msgspec.structs import replace

from tests.support.links.chain import RULES, Chain
from tests.support.links.fleet_cases import OFFERS, ORDERS, PRICES, SALES
from tests.support.links.several_shops import OUTLET, PULL_OUTLET, ShopsCase
from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import BadRequest, Unauthorized
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.links.calls.reports import Addresses
from twisted_kvs.links.fleet.addresses import given_office
from twisted_kvs.links.fleet.edits import EDITS_MAX, CommonSetup, Edit
from twisted_kvs.links.office.registry import Registry
from twisted_kvs.simulation.world.redis_client import RefusedCommand

SHOP8 = replace(RULES, name="shop8")
STOCK, RETURNS = Rule("push", "stock:"), Rule("send", "returns")
BALANCER = "http://balancer.test"


class SetupCase(ShopsCase):
    """A chain whose shop can open late, and get new files."""

    def start_office(self, **more: Any) -> None:
        self.chain = chain = Chain(RULES, **more)
        self.shop, self.office, self.advance = chain.shop, chain.office, chain.advance
        self.addCleanup(chain.close)
        chain.cut_line()
        self.advance(3)

    def new_file(self, rules: LinkRules = RULES, *, keep_disk: bool = True) -> None:
        chain = self.chain
        self.shop.kill(keep_disk=keep_disk)
        chain.rules = rules
        chain.token = LinkToken.issue(rules, days=90, now=chain.token.iat + 1)
        self.shop.configure(link=rules, link_file_id=str(chain.token.iat))
        self.shop.start()
        self.advance(15)

    def now_s(self) -> float:
        return self.office.nodes()[0].runtime.wall_us() / 1e6


class LaterShopTests(SetupCase):
    """A shop makes its first contact after ``kvs link set --all``."""

    def test_shop_that_opens_later(self) -> None:
        """It runs the added rules and never the dropped one, also as the first shop."""
        self.start_office(allow=("returns",))
        self.chain.set(add=[RETURNS, OFFERS], drop=[SALES], quota=10**6)
        self.office("SET", "offer:1", "a")
        self.shop("LPUSH", "returns", "one")
        self.shop("SET", "sale:1", "private")
        self.chain.heal()
        self.advance(15)
        link = self.links()["shop7"]
        self.assertEqual(
            (link.state, link.setup, link.quota), ("live", "latest", 10**6)
        )
        self.assertEqual(self.office.queue("returns"), [b"one"])
        self.assertEqual(self.shop("GET", "offer:1"), b"a")
        self.assertEqual(self.office("KEYS", "shop7:*"), [])

    def test_only_the_last_changes_for_all(self) -> None:
        self.start()
        self.chain.set(add=[OFFERS, STOCK], paused=True, quota=5)
        self.assertTrue(self.introduce(OUTLET).is_paused)
        self.chain.set(drop=[STOCK], paused=False, quota=0)
        self.chain.set(drop=[PRICES], dry_run=True)
        self.change("shop7", add=[RETURNS], quota=7)
        shop = self.introduce(SHOP8)
        self.assertCountEqual(shop.rules(), [*RULES.rules(), OFFERS])
        self.assertEqual((shop.quota, shop.is_paused), (0, False))

    def test_name_of_the_shop(self) -> None:
        self.start()
        jobs = Rule("receive", "{shop}:jobs", at_office="{shop}:jobs")
        self.chain.set(add=[jobs], drop=[Rule("receive", "jobs")])
        self.assertIn(jobs.for_shop("shop8"), self.introduce(SHOP8).rules())

    def test_rule_that_reaches_another_shop(self) -> None:
        """Only that rule is refused."""
        self.start()
        tasks = Rule("receive", "tasks", at_office="tasks")
        self.chain.set(add=[tasks, OFFERS])
        shop = self.introduce(SHOP8)
        self.assertIn("of shop7", dict(shop.refused)[tasks])
        self.assertIn(OFFERS, shop.rules())

    def test_rule_that_does_not_fit_the_file(self) -> None:
        """The setup is refused with the reason, until the operator drops that rule."""
        self.start_office()
        inner = Rule("pull", "sale:eu:")
        self.chain.set(add=[inner, OFFERS])
        self.chain.heal()
        self.advance(15)
        link = self.links()["shop7"]
        self.assertEqual((link.state, link.setup), ("live", "refused"))
        self.assertIn("'pull sale:eu:' and 'push sale:'", link.setup_reason)
        self.assertIn(OFFERS, [one.rule for one in link.rules])
        [answer] = self.change("shop7", drop=[inner]).links
        self.assertEqual(answer.changes, ["drop pull sale:eu:"])
        self.assertEqual(self.links()["shop7"].setup, "latest")

    def test_drop_of_the_only_rule(self) -> None:
        self.start()
        self.chain.set(drop=[SALES])
        self.assertIn("at least one rule", dict(self.introduce(OUTLET).unmet)[SALES])

    def test_rules_that_no_shop_can_have(self) -> None:
        """They are refused although no shop has connected."""
        self.start_office()
        self.chain.set(add=[OFFERS])
        with self.assertRaisesRegex(BadRequest, "for all shops.*same keys"):
            self.chain.set(add=[Rule("push", "offer:own:")])

    def test_ca(self) -> None:
        """A file that was made after the change keeps its own."""
        self.start()
        self.chain.set(ca=trustme.CA().cert_pem.bytes().decode())
        self.assertTrue(self.introduce(SHOP8, self.now_s() - 60).ca_id)
        self.assertFalse(self.introduce(OUTLET, self.now_s() + 60).ca_id)

    def test_addresses(self) -> None:
        """Only a later file with some newer address keeps its addresses."""
        self.start()
        self.chain.set(office=[BALANCER])
        earlier = self.introduce(SHOP8, self.now_s() - 60)
        later = self.introduce(OUTLET, self.now_s() + 60)
        member = Addresses((f"http://{self.office.names[0]}",))
        newer = Addresses(("http://newer.test",))
        self.assertEqual(given_office(earlier, newer), (BALANCER,))
        self.assertEqual(given_office(later, member), (BALANCER,))
        self.assertEqual(given_office(later, newer), ())
        [answer] = self.change("outlet", office=[BALANCER]).links
        self.assertEqual(answer.changes, [f"dial {BALANCER}"])

    def test_revoked_meanwhile(self) -> None:
        self.start()
        self.introduce(SHOP8)
        self.revoke("shop8")
        self.chain.set(add=[OFFERS], drop=[SALES])
        shop = self.introduce(SHOP8)
        self.assertEqual((OFFERS in shop.rules(), SALES in shop.rules()), (True, False))

    def test_removed_shop_returns_as_a_new_one(self) -> None:
        self.start()
        self.introduce(SHOP8)
        self.chain.set(add=[OFFERS])
        self.change("shop8", add=[RETURNS], drop=[OFFERS])
        self.remove("shop8")
        self.assertCountEqual(
            self.introduce(SHOP8, 2.0).rules(), [*RULES.rules(), OFFERS]
        )

    def test_interrupted_command(self) -> None:
        """A shop whose record was not written gets the change with its next report."""
        self.start()

        async def write_nothing(*_: object) -> None:
            pass

        interruption = self.patch(Registry, "write", write_nothing)
        self.chain.set(add=[OFFERS])
        interruption.restore()
        self.office("SET", "offer:1", "a")
        self.advance(15)
        self.assertEqual(self.shop("GET", "offer:1"), b"a")

    def test_flush_before_the_first_contact(self) -> None:
        self.start_office()
        self.chain.set(add=[OFFERS])
        self.office("FLUSHALL")
        self.assertIn(OFFERS, self.introduce(SHOP8).rules())

    def test_no_shop_can_replace_it(self) -> None:
        self.start_office()
        self.assertRaises(Unauthorized, self.introduce, replace(RULES, name="*"))

    def test_limit(self) -> None:
        """Only the oldest drops are forgotten."""
        drops = [Edit(drop=Rule("pull", f"{n}:")) for n in range(EDITS_MAX)]
        common = CommonSetup().after([Edit(add=OFFERS), *drops], now_us=1)
        self.assertEqual(common.lines()[:2], ["add pull offer:", "drop pull 1:"])


class NewFileTests(SetupCase):
    """A shop gets a new file after ``kvs link set``."""

    def test_changes_stay(self) -> None:
        """No mirror holds, and the dropped rule sends nothing."""
        self.start(allow=("stock:", "returns"))
        self.change("shop7", add=[OFFERS, STOCK, RETURNS], drop=[SALES])
        self.office("SET", "offer:1", "a")
        self.shop("SET", "stock:1", "a")
        self.advance(15)
        self.chain.cut_line()
        self.new_file()
        self.assertRaises(RefusedCommand, self.shop, "SET", "offer:own", "a")
        self.shop("MSET", "sale:1", "private", "stock:2", "b")
        self.shop("LPUSH", "returns", "one")
        self.office("SET", "offer:1", "b")
        self.chain.heal()
        self.assertEqual(self.chain.reach("live", end=self.office).setup, "latest")
        self.assertEqual(self.shop("GET", "offer:1"), b"b")
        self.assertEqual(self.office.queue("returns"), [b"one"])
        pushed = [b"shop7:stock:1", b"shop7:stock:2"]
        self.assertCountEqual(self.office("KEYS", "shop7:*"), pushed)

    def test_pull_of_the_old_file_ends(self) -> None:
        """Its keys are ordinary ones as soon as head office has answered."""
        self.start()
        self.office("SET", "price:1", "a")
        self.advance(3)
        self.new_file(LinkRules.of(RULES.name, [ORDERS]))
        self.assertEqual(self.shop.client().ask("SET", "price:1", "own"), "OK")

    def test_new_machine(self) -> None:
        self.start()
        self.change("shop7", add=[OFFERS])
        self.office("SET", "offer:1", "a")
        self.new_file(keep_disk=False)
        self.assertEqual(self.shop("GET", "offer:1"), b"a")

    def test_rule_that_the_new_file_does_not_allow(self) -> None:
        self.start(allow=("stock:",))
        self.change("shop7", add=[STOCK, OFFERS])
        self.advance(15)
        self.chain.allow = ()
        self.new_file()
        self.shop("SET", "stock:1", "private")
        self.advance(5)
        link = self.links()["shop7"]
        self.assertEqual(link.setup, "refused")
        self.assertIn("--allow stock:", link.setup_reason)
        self.assertEqual([r.rule for r in link.rules if r.state != "live"], [STOCK])
        self.assertIsNone(self.office("GET", "shop7:stock:1"))

    def test_file_changes_its_own_rules(self) -> None:
        """The shop's exception from a rule for all stays, too."""
        self.start()
        self.introduce(SHOP8)
        self.chain.set(add=[OFFERS, RETURNS])
        self.change("shop8", drop=[OFFERS])
        for issued in 2.0, 3.0:
            shop = self.introduce(LinkRules.of("shop8", [ORDERS, STOCK]), issued)
            self.assertCountEqual(shop.rules(), [ORDERS, STOCK, RETURNS])

    def test_file_that_has_the_changes_already(self) -> None:
        """They also count for the file after it."""
        self.start()
        self.introduce(SHOP8)
        wanted = {*RULES.rules()} ^ {OFFERS, SALES}
        self.change("shop8", add=[OFFERS], drop=[SALES])
        self.introduce(LinkRules.of("shop8", sorted(wanted, key=str)), 2.0)
        self.assertCountEqual(self.introduce(SHOP8, 3.0).rules(), wanted)

    def test_kept_rule_is_compared_with_other_shops(self) -> None:
        self.start()
        self.introduce(SHOP8)
        self.change("shop8", add=[PULL_OUTLET])
        self.revoke("shop8")
        self.introduce(OUTLET)
        self.assertEqual([*dict(self.introduce(SHOP8, 2.0).refused)], [PULL_OUTLET])
