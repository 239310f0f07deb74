"""An import brings the setups of shops back, and undoes no newer change."""

from __future__ import annotations

from typing import Any

import trustme
from twisted.internet.defer import ensureDeferred

from tests.support.links.chain import RULES
from tests.support.links.import_cases import ImportCase
from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.messages.link_changes import LinkChange, LinkRemoval
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.links.fleet.shops import Shop
from twisted_kvs.links.office.registry import Registry

OFFERS, SALES = Rule("pull", "offer:"), Rule("push", "sale:")
NEWS = Rule("pull", "news:")
OWN_JOBS = Rule("receive", "shop7:jobs", at_office="{shop}:jobs")
ADDRESS = "https://new.test:8080"


class SetupCase(ImportCase):
    """A chain whose setup changes between backups."""

    def wait(self, work: Any) -> Any:
        return self.chain.machines.wait(ensureDeferred(work), limit_s=30)

    def record(self) -> Shop:
        registry = Registry(LinkStore(self.office.nodes()[0]))
        shop: Shop = self.wait(registry.shop(RULES.name))
        return shop

    def standing(self) -> str | None:
        self.advance(15)
        found = self.chain.status(self.office)
        return found.setup if found else None

    def remove(self) -> None:
        self.wait(self.office.links().remove(LinkRemoval(all=True)))

    def new_file(self, *more: Rule) -> None:
        chain = self.chain
        self.shop.kill()
        chain.rules = LinkRules.of(RULES.name, [*RULES.rules(), *more])
        chain.token = LinkToken.issue(chain.rules, days=90, now=2.0)
        self.shop.configure(link=chain.rules, link_file_id="newer")
        self.shop.start()
        self.advance(10)


class EmptyOfficeTests(SetupCase):
    """The shop reaches a new head office before the import does."""

    def setUp(self) -> None:
        super().setUp()
        self.start()
        self.chain.set(add=[OFFERS], drop=[SALES], quota=10**6)
        self.advance(10)

    def replace_office(self) -> list[bytes]:
        lines = self.export()
        self.office.restore()
        self.advance(15)
        return lines

    def test_the_backup_has_the_setup(self) -> None:
        """Rules, quota, pause and addresses are back, and the ends do not differ."""
        self.chain.set(paused=True, office=[ADDRESS])
        saved = self.record()
        lines = self.replace_office()
        self.assertEqual(self.standing(), "differs")
        self.load(lines)
        self.assertEqual((self.record(), self.standing()), (saved, "latest"))
        self.assertEqual(self.office("SET", "shop7:sale:1", "ordinary"), "OK")

    def test_the_backup_has_the_ca(self) -> None:
        """A shop that has not heard of a new CA gets its setup after the restore."""
        self.chain.cut_line()
        self.chain.set(ca=trustme.CA().cert_pem.bytes().decode())
        lines = self.replace_office()
        self.load(one for one in lines if b"~link:ca:" not in one)
        self.chain.heal()
        self.assertEqual(self.standing(), "pending")
        self.load(lines)
        self.assertEqual(self.standing(), "latest")

    def test_a_removed_shop(self) -> None:
        """An import removes a shop again that was removed before the backup."""
        self.remove()
        lines = self.replace_office()
        self.assertEqual(self.record().state, "linked")
        self.load(lines)
        self.assertEqual((self.standing(), self.record().state), (None, "removed"))

    def test_a_newer_file(self) -> None:
        """
        A shop with a newer file gets the backup's changes, also those only for itself.
        """
        own = LinkChange([RULES.name], add=[NEWS], paused=True)
        self.wait(self.office.links().change(own))
        self.load(self.replace_office_after_new_file())
        self.assertEqual(self.standing(), "latest")
        shop = self.record()
        self.assertEqual({*shop.rules()} ^ {*RULES.rules()}, {OFFERS, NEWS, SALES})
        self.assertEqual((shop.quota, shop.is_paused), (10**6, True))

    def test_a_shop_that_the_backup_lacks(self) -> None:
        """It has connected before the import, and gets what was set for all."""
        lines = self.replace_office_after_new_file()
        self.load(one for one in lines if b"~link:shop:shop7" not in one)
        self.assertEqual(self.standing(), "latest")
        self.assertEqual({*self.record().rules()} ^ {*RULES.rules()}, {OFFERS, SALES})

    def test_a_newer_file_of_a_removed_shop(self) -> None:
        """
        The shop returns without its old quota, as it does at a running head office.
        """
        self.remove()
        self.load(self.replace_office_after_new_file())
        self.assertEqual((self.record().state, self.record().quota), ("linked", 0))

    def replace_office_after_new_file(self) -> list[bytes]:
        lines = self.replace_office()
        self.office.kill(keep_disk=False)
        self.new_file()
        self.office.start()
        self.advance(15)
        return lines

    def test_a_later_backup(self) -> None:
        """Of two backups, the later one has the quota, in whichever order they come."""
        first = self.export()
        self.chain.set(quota=2 * 10**6)
        second = self.replace_office()
        for lines in first, second, first:
            self.load(lines)
        self.assertEqual(self.record().quota, 2 * 10**6)


class EndedRuleTests(SetupCase):
    """
    A backup has a rule that has ended since.  The shop's file has connected after that,
    so it needed no change.
    """

    def setUp(self) -> None:
        super().setUp()
        self.start()

    def assert_stays_ended(self, backup: list[bytes]) -> None:
        self.new_file()
        self.office.restore()
        self.advance(15)
        self.load(backup)
        self.office("SET", "offer:1", "private")
        self.assertEqual(self.standing(), "differs")
        self.assertIsNone(self.shop("GET", "offer:1"))
        self.chain.set(keep="shop")
        self.assertEqual(self.standing(), "latest")
        self.assertCountEqual(self.record().rules(), RULES.rules())

    def test_rule_of_one_shop(self) -> None:
        self.wait(self.office.links().change(LinkChange([RULES.name], add=[OFFERS])))
        backup = self.export()
        self.wait(self.office.links().change(LinkChange([RULES.name], drop=[OFFERS])))
        self.assert_stays_ended(backup)

    def test_rule_for_all(self) -> None:
        self.remove()
        self.chain.set(add=[OFFERS])
        backup = self.export()
        self.chain.set(drop=[OFFERS])
        self.assert_stays_ended(backup)


class RunningOfficeTests(SetupCase):
    """An older backup is imported into a head office that has all its data."""

    def setUp(self) -> None:
        super().setUp()
        self.start()
        self.chain.set(quota=10**6)
        self.lines = self.export()

    def assert_record_stays(self) -> None:
        newer = self.record()
        for only_new in True, False:
            self.load(self.lines, only_new=only_new)
            self.assertEqual(self.record(), newer)

    def test_newer_changes(self) -> None:
        """
        An import keeps changes made after the backup, even if the clock was set back.
        """
        self.chain.machines.set_skew(self.office.names[0], -3600 * 10**6)
        self.chain.set(drop=[SALES], quota=0)
        self.assert_record_stays()

    def test_a_removal(self) -> None:
        """The shop stays out."""
        self.remove()
        self.assert_record_stays()

    def test_a_newer_file(self) -> None:
        """The older file stays out, and a removed quota does not come back."""
        self.chain.set(quota=0)
        self.new_file(OFFERS)
        self.assert_record_stays()

    def test_keep_with_own_names(self) -> None:
        """``--keep`` leaves out a rule's keys also if ``--as`` has renamed them."""
        own_sales = Rule("push", "sale:", at_office="sales:{shop}:")
        self.chain.set(add=[own_sales, OWN_JOBS], drop=[Rule("receive", "jobs")])
        self.shop("SET", "sale:1", "a")
        self.advance(10)
        self.chain.cut_line()
        self.job("a")
        lines = self.export()
        self.shop("DEL", "sale:1")
        self.chain.heal()
        self.advance(15)
        self.load(lines, only_new=True)
        self.assertEqual(self.office("EXISTS", "sales:shop7:1", "shop7:jobs"), 0)
        self.assertIn("sales:shop7:1", " ".join(self.said))


class ShopBackupTests(SetupCase):
    """A shop gets a new machine."""

    def test_the_setup_comes_back(self) -> None:
        """The shop has the backup's rules without a line, and then the later ones."""
        self.start()
        self.chain.set(add=[OFFERS, OWN_JOBS], drop=[Rule("receive", "jobs")])
        self.advance(10)
        self.job("a")
        lines = self.export(end=self.shop)
        self.chain.set(drop=[SALES])
        self.advance(10)
        self.chain.cut_line()
        self.shop.configure(link=None)
        self.shop.restore()
        self.advance(3)
        self.load(lines, self.shop)
        self.shop.kill()
        self.shop.configure(link=RULES)
        self.shop.start()
        self.advance(3)
        self.shop("SET", "sale:1", "private")
        self.assertIn("offer:1", self.shop.nodes()[0].runtime.key_rules.owned)
        self.chain.heal()
        self.job("b")
        self.assertEqual((self.standing(), self.holds()), ("latest", {}))
        self.assertEqual(self.shop.queue("shop7:jobs"), [b"a", b"b"])
        self.assertIsNone(self.office("GET", "shop7:sale:1"))
