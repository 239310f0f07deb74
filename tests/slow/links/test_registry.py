"""Head office keeps the rules of several shops apart."""

from __future__ import annotations

import json
from pathlib import Path

from msgspec import to_builtins
from twisted.internet.defer import ensureDeferred

from tests.support.groups.machines import MachinesCase, Reply
from tests.support.links.chain import RULES
from tests.support.links.several_shops import OUTLET, PULL_OUTLET, ShopsCase
from tests.support.links.shops import (
    NOW,
    SECRET,
    content,
    pass_wall_time,
    send,
    token_of,
)
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.messages.link_changes import ChangedLinks, LinkChange
from twisted_kvs.links.calls.mirrors import Load
from twisted_kvs.links.calls.queues import Confirm
from twisted_kvs.links.calls.reports import Report, RuleStatus
from twisted_kvs.links.fleet import changes

SALES = Rule("push", "sale:")
SET, REMOVE = "/kvs/links/set", "/kvs/links/remove"


class OverlapTests(ShopsCase):
    """A rule that reaches the keys of another shop does not run."""

    def add_offers(self) -> ChangedLinks:
        try:
            return self.change("shop7", add=[Rule("pull", "offer:")])
        except BadRequest as error:
            raise self.failureException(
                f"another rule is in the way: {error}"
            ) from None

    def test_first_contact(self) -> None:
        """Both ends name the other shop and its rule, and the other rules run."""
        self.start_after_outlet()
        self.assertIsNone(self.shop("GET", "outlet:hours"))
        for link in self.chain.status(), self.links()["shop7"]:
            assert link is not None
            [late] = [one for one in link.rules if one.state != "live"]
            self.assertEqual(late.rule, PULL_OUTLET)
            self.assertIn("'push sale:' of outlet", late.reason)

    def test_the_obstacle_is_dropped(self) -> None:
        """The refused rule then starts by itself."""
        self.start_after_outlet()
        self.change("outlet", add=[Rule("send", "orders")], drop=[SALES])
        self.chain.reach("live")
        self.assertEqual(self.shop("GET", "outlet:hours"), b"9 to 5")

    def test_another_change(self) -> None:
        """
        A rule that waits because of an overlap does not block another change, and that
        change does not start the rule.
        """
        self.start_after_outlet()
        [answer] = self.add_offers().links
        self.assertIn("'push sale:' of outlet", answer.warnings[0])
        self.advance(15)
        self.assertIsNone(self.shop("GET", "outlet:hours"))

    def test_set(self) -> None:
        """The request names the other shop, and changes no shop at all."""
        self.start()
        self.introduce(OUTLET)
        self.introduce(LinkRules("shop8", send=("orders",)))
        before = self.wait(self.registry().read()).shops
        error = self.assertRaises(
            BadRequest, self.change, "shop7", "shop8", add=[PULL_OUTLET], quota=5
        )
        self.assertIn("'push sale:' of outlet", str(error))
        self.assertEqual(self.wait(self.registry().read()).shops, before)

    def test_the_records_of_links(self) -> None:
        """The name of a shop cannot lead a rule to them."""
        self.start(LinkRules("link", pull=("price:",)))
        with self.assertRaisesRegex(BadRequest, "names ~link: at head office"):
            self.change("link", add=[Rule("pull", "x:", at_office="~{shop}:")])

    def test_one_name_for_all_shops(self) -> None:
        """Two shops cannot get one list in the same request."""
        self.start()
        self.introduce(OUTLET)
        rule = Rule("receive", "tasks", at_office="tasks")
        self.assertRaises(BadRequest, self.chain.set, add=[rule])

    def test_rules_that_0_8_0_has_registered(self) -> None:
        """
        Overlapping rules stay in force after the update; both shops get a warning.
        """
        as_0_8_0 = self.patch(changes, "_new_overlaps", lambda *_: {})
        self.start_after_outlet()
        as_0_8_0.restore()
        self.office.kill()
        self.office.start()
        self.advance(15)
        self.add_offers()
        self.office("SET", "outlet:hours", "9 to 6")
        self.advance(10)
        self.assertEqual(self.shop("GET", "outlet:hours"), b"9 to 6")
        self.assertEqual([len(one.warnings) for one in self.links().values()], [1, 1])

    def test_two_operators(self) -> None:
        """Of two rules that overlap only with each other, one is refused."""
        self.start(office_nodes=2)
        self.introduce(OUTLET)
        self.advance(1)
        rule, results = Rule("receive", "tasks", at_office="tasks"), list[object]()
        for node, name in zip(self.office.nodes(), ("outlet", "shop7"), strict=True):
            changing = self.office.links(node).change(LinkChange([name], add=[rule]))
            ensureDeferred(changing).addCallbacks(
                lambda _: results.append("done"), lambda one: results.append(one.type)
            )
        self.advance(5)
        self.assertCountEqual(results, ["done", BadRequest])


class RevocationTests(ShopsCase):
    """The auth file revokes a name, and later lets it in again."""

    def test_the_setup_is_back(self) -> None:
        """The shop has its last rules, not those of its file, and no mirror holds."""
        self.start()
        self.shop("SET", "sale:1", "a")
        self.change("shop7", add=[Rule("pull", "offer:")])
        self.advance(10)
        before = self.links()["shop7"]
        self.chain.cut_line()
        self.revoke("shop7")
        self.assertEqual(self.links(), {})
        self.chain.heal()
        self.advance(10)
        after = self.chain.reach("live", end=self.office)
        self.assertEqual(
            [one.rule for one in after.rules], [one.rule for one in before.rules]
        )

    def test_its_keys_were_given_away(self) -> None:
        """The rule that now overlaps is refused."""
        self.start()
        self.introduce(OUTLET)
        self.revoke("outlet")
        self.change("shop7", add=[PULL_OUTLET])
        self.assertEqual([rule for rule, _ in self.introduce(OUTLET).refused], [SALES])

    def test_a_newer_file(self) -> None:
        """A newer link file ends no added rule, no quota and no pause."""
        self.start()
        self.introduce(OUTLET)
        self.change("outlet", add=[Rule("pull", "offer:")], quota=5, paused=True)
        shop = self.introduce(OUTLET, issued=2.0)
        self.assertEqual(shop.rules(), [Rule("pull", "offer:"), SALES])
        self.assertEqual((shop.quota, shop.is_paused), (5, True))


class RemovalTests(ShopsCase):
    """``--delete-keys`` deletes only what belongs to the removed shop."""

    def test_keys_of_others(self) -> None:
        """Pulled keys, shared lists, and keys with a similar name stay."""
        self.start()
        self.introduce(LinkRules.of("shop", RULES.rules()))
        self.shop("SET", "sale:1", "a")
        self.office("MSET", "price:1", 1, "shop:sales", 1, "shop:jobs:done", 1)
        self.office("LPUSH", "orders", "one")
        self.advance(2)
        before = self.office("KEYS", "[^~]*")
        self.office("LPUSH", "shop:jobs", "job")
        self.assertEqual(self.remove("shop", delete_keys=True).deleted_keys, 1)
        self.assertEqual(self.office("KEYS", "[^~]*"), before)

    def test_keys_of_a_single_shop(self) -> None:
        """Removing the only shop deletes neither the prices nor the shared orders."""
        self.start()
        self.office("SET", "price:1", "a")
        self.office("LPUSH", "orders", "one")
        self.assertEqual(self.remove("shop7", delete_keys=True).deleted_keys, 0)

    def test_keys_that_another_shop_has_got(self) -> None:
        """
        A removal keeps keys that belong to another shop by now, and names that shop.
        """
        self.start()
        self.introduce(LinkRules("outlet", receive=("sale:1",)))
        self.remove("outlet")
        self.change("shop7", add=[Rule("push", "sale:", at_office="outlet:sale:")])
        self.shop("SET", "sale:1", "a")
        self.advance(10)
        [answer] = self.remove("outlet", delete_keys=True).links
        self.assertIn("of shop7", answer.warnings[0])
        self.assertEqual(self.office("GET", "outlet:sale:1"), b"a")

    def test_a_refused_rule(self) -> None:
        """
        A removal keeps the keys under a refused rule, since the shop never had them.
        """
        self.start()
        self.office("SET", "price:sale:1", "head office's")
        self.introduce(LinkRules("price", push=("sale:",)))
        self.remove("price", delete_keys=True)
        self.assertEqual(self.office("EXISTS", "price:sale:1"), 1)

    def test_a_push_that_has_never_run(self) -> None:
        """The keys that have made it hold are head office's, so they stay."""
        self.start(allow=("stock:",))
        self.office("SET", "books:1", "head office's")
        self.change("shop7", add=[Rule("push", "stock:", at_office="books:")])
        self.chain.reach("held")
        [answer] = self.remove("shop7", delete_keys=True).links
        self.assertEqual(self.office("EXISTS", "books:1"), 1)
        self.assertNotIn("delete books:*", answer.changes)

    def test_dry_run(self) -> None:
        """A dry run names the keys, and neither deletes them nor removes the shop."""
        self.start()
        self.shop("SET", "sale:1", "a")
        self.advance(2)
        [answer] = self.remove("shop7", delete_keys=True, dry_run=True).links
        self.assertIn("delete shop7:sale:*", answer.changes)
        self.assertEqual(self.office("EXISTS", "shop7:sale:1"), 1)
        self.assertIn("shop7", self.links())


class RequestTests(MachinesCase):
    """What the HTTP port of a head office with an auth file refuses."""

    def setUp(self) -> None:
        super().setUp()
        pass_wall_time(self)
        (auth := Path(self.mktemp())).write_bytes(SECRET + b"\n")
        self.auth = str(auth)
        self.office = self.machine(1, KVS_AUTH_FILE=self.auth)
        self.network.advance(1)
        content(send(self.office, Report("1.0.0", 30, 0, [], at=1.0, ca_id="")).reply)

    def post(
        self,
        path: str,
        body: object,
        rights: str = "admin read write",
        prefix: str = "",
    ) -> Reply:
        token = AccessToken("ann", frozenset(rights.split()), prefix, NOW + 1e6)
        header = f"Bearer {encode_token(token, SECRET)}"
        return self.office.ask("POST", path, body, Authorization=header)

    def test_rights(self) -> None:
        """A change needs all rights for all keys; a removal reads no key."""
        body = {"all": True, "dry_run": True}
        for rights, prefix, statuses in (
            ("admin read write", "", [200, 200]),
            ("admin write", "", [403, 200]),
            ("admin read", "", [403, 403]),
            ("read write", "", [403, 403]),
            ("admin read write", "price:", [403, 403]),
        ):
            found = [self.post(p, body, rights, prefix).status for p in (SET, REMOVE)]
            self.assertEqual(found, statuses, (rights, prefix))

    def test_a_shops_token(self) -> None:
        """A shop's token cannot change or remove any shop, not even its own."""
        for path in SET, REMOVE:
            header = f"Bearer {token_of()}"
            reply = self.office.ask("POST", path, {"all": True}, Authorization=header)
            self.assertIn(reply.status, (401, 403))

    def test_bad_bodies(self) -> None:
        """Each invalid body gets 400 with its cause."""
        many = [{"kind": "pull", "name": f"{n}:"} for n in range(30)]
        changes: list[tuple[dict[str, object], str]] = [
            ({"quota": -1}, "quota"),
            ({"pause": True}, "pause"),
            ({"keep": "both"}, "keep"),
            ({"ca": "no PEM"}, "PEM"),
            ({"office": ["office:8080"]}, "https://"),
            ({"add": [{"kind": "pull", "name": ""}]}, "printable"),
            ({"add": [{"kind": "pull", "name": "a", "db": 99}]}, "database"),
            ({"add": [{"kind": "pull", "name": "a", "at_office": "~"}]}, "~link:"),
            ({"add": [{"kind": "pull", "name": "a\xa0as\xa0b"}]}, "printable"),
            ({"add": [{"kind": "pull", "name": "a", "as": "b"}]}, "field `as`"),
            ({"drop": [{"kind": "send", "name": "orders", "DB": 3}]}, "field `DB`"),
            ({"add": many}, "34 rules"),
            ({"drop": to_builtins(RULES.rules())}, "0 rules"),
        ]
        cases: list[tuple[str, object, str]] = [
            (SET, {"all": True, **fields}, cause) for fields, cause in changes
        ]
        for path in SET, REMOVE:
            cases += [
                (path, b"\xff", "expected JSON"),
                (path, {}, "or all"),
                (path, {"all": True, "links": ["shop7"]}, "or all"),
                (path, {"links": ["shop7", "shop8"]}, "no shop 'shop8'"),
            ]
        deep = b'{"add": [{"note": %b}]}' % (b"[" * 10**5 + b"]" * 10**5)
        for path in SET, REMOVE, "/kvs/links/check", "/kvs/links/resume":
            cases += [
                (path, deep, "nested too deeply"),
                (path, b'{"dry_run": true, "dry_run": false}', "the same name"),
            ]
        for path, body, cause in cases:
            reply = self.post(path, body)
            self.assertEqual(reply.status, 400, body)
            self.assertIn(cause, reply.fields["msg"])

    def test_a_dropped_rule(self) -> None:
        """The shop's token still has the rule, and can use it no more."""
        content(send(self.office, Load(SALES)).reply)
        self.post(SET, {"all": True, "drop": [to_builtins(SALES)]})
        self.assertEqual(send(self.office, Load(SALES)).reply.status, 403)

    def test_keeping_the_setup_of_a_shop(self) -> None:
        """A restored head office takes the rules that it has given, and no others."""
        self.post(SET, {"all": True, "add": [to_builtins(PULL_OUTLET)]})
        setup = content(send(self.office, Report("", 30, 0, [], at=1.0)).reply)["setup"]
        self.office = self.machine(1, KVS_AUTH_FILE=self.auth)
        self.network.advance(1)
        answers = []
        for rule in Rule("pull", "session:"), PULL_OUTLET:
            rules = [RuleStatus(one, "live") for one in (*RULES.rules(), rule)]
            send(self.office, Report("", 30, 0, rules, at=1.0, setup_id=setup["id"]))
            reply = self.post(SET, {"all": True, "keep": "shop"})
            answers += json.loads(reply.body)["links"]
        forged, given = answers
        self.assertEqual(forged["changes"], [])
        self.assertIn("--keep office", forged["warnings"][0])
        self.assertEqual(given["changes"], ["add pull outlet:", "end the difference"])

    def test_settling_tells_nothing(self) -> None:
        """A shop may settle any valid queue, and learns nothing about its list."""
        call = Confirm(Rule("receive", "any", at_office="orders"), [])
        self.assertEqual(content(send(self.office, call).reply), {"waiting": 0})
        invalid = Confirm(Rule("receive", "any", db=99), [])
        self.assertEqual(send(self.office, invalid).reply.status, 403)
