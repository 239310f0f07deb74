"""The keys of links stay protected while head office changes rules and shops."""

from __future__ import annotations

from tests.support.links.several_shops import OUTLET, ShopsCase
from tests.support.web.bulk.bulk_case import PATH, TYPE, put, text
from tests.support.web.fakes import RawClient
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation.world.redis_client import RefusedCommand

OFFERS, PRICES = Rule("pull", "offer:"), Rule("pull", "price:")
ORDERS = Rule("send", "orders")


class RemovalTests(ShopsCase):
    """Head office has removed its last shop."""

    def test_flush(self) -> None:
        """The shop stays out after ``FLUSHALL``; a client may delete its record."""
        self.start()
        self.shop("SET", "sale:1", "a")
        self.advance(3)
        self.remove("shop7")
        self.advance(5)
        self.office("FLUSHALL")
        self.advance(30)
        self.assertEqual((self.links(), self.office("KEYS", "[^~]*")), ({}, []))
        self.assertEqual(self.office("DEL", "~link:shop:shop7"), 1)


class RevocationTests(ShopsCase):
    """The keys of a shop are ordinary ones while its name is revoked."""

    def test_return(self) -> None:
        """The keys that were flushed meanwhile arrive again."""
        self.start()
        self.shop("SET", "sale:1", "a")
        self.advance(3)
        self.chain.cut_line()
        self.revoke("shop7")
        self.office("FLUSHALL")
        self.chain.heal()
        self.advance(30)
        self.assertEqual(self.office("GET", "shop7:sale:1"), b"a")


class NewRuleTests(ShopsCase):
    """A rule has only just been stored."""

    def test_in_a_shop(self) -> None:
        """No client can change or flush the first pulled key, at any node."""
        self.start(shop_nodes=2)
        self.office("SET", "offer:1", "a")
        self.chain.set(add=[OFFERS])
        while not self.shop("GET", "offer:1"):
            self.advance(0.01)
        self.assertRaises(RefusedCommand, self.shop, "SET", "offer:1", "b")
        self.shop("FLUSHALL", at=self.shop.nodes()[1])
        self.assertEqual(self.shop("GET", "offer:1"), b"a")

    def test_at_a_node_that_is_cut_off(self) -> None:
        """A flush spares the keys of a rule that its node has not heard of."""
        self.start(office_nodes=3, allow=("stock:",))
        *others, alone = self.office.nodes()
        network = self.chain.machines.network
        network.partition([alone.me], [one.me for one in others])
        self.advance(8)
        self.shop("SET", "stock:1", "a")
        self.chain.set(add=[Rule("push", "stock:")])
        self.advance(10)
        self.office("FLUSHDB", at=alone)
        network.heal()
        self.advance(20)
        self.assertEqual(self.office("GET", "shop7:stock:1"), b"a")

    def test_at_head_office(self) -> None:
        """``FLUSHALL`` spares the keys of a shop from its first contact on."""
        self.start()
        self.office("SET", "outlet:sale:1", "a")
        self.introduce(OUTLET)
        self.office("FLUSHALL")
        self.assertEqual(self.office("GET", "outlet:sale:1"), b"a")


class ProxyTests(ShopsCase):
    """A node of the shop stores no keys, so its settings have only the file's rules."""

    def test_status(self) -> None:
        """
        The status at a shop's proxy reflects the rules that head office has changed.
        """
        self.start(shop_nodes=3, k=2)
        self.chain.set(add=[OFFERS], drop=[PRICES, ORDERS])
        self.advance(20)
        [proxy] = [one for one in self.shop.nodes() if not one.members.is_replica]
        [link] = self.wait(self.shop.links(proxy).status(shows_keys=True))
        self.assertEqual(link.state, "live")
        self.assertNotIn(PRICES, [one.rule for one in link.rules])

    def test_import(self) -> None:
        """``kvs import --keep`` leaves out the list of a queue that was added."""
        self.start(shop_nodes=2, k=1, shop=Settings(link_file_id="first"))
        self.chain.set(add=[Rule("receive", "labels")])
        self.advance(20)
        client = RawClient.of(self.shop.http_port(self.shop.nodes()[1]))
        body = text(put("labels") | {"etag": "1"}, put("other"))
        client.send(b"POST", PATH, body, content_type=TYPE, if_none_match="*")
        self.advance(5)
        self.assertEqual(self.shop("KEYS", "[lo]*"), [b"other"])
