"""``kvs export`` and ``kvs import`` at either end, and then ``kvs link resume``."""

from __future__ import annotations

from secrets import token_hex

from .clusters import Cluster, ShopsCase, until


class RestoreTests(ShopsCase):
    """One end goes back to a backup; the link deletes nothing until it is told to."""

    def setUp(self) -> None:
        super().setUp()
        _, self.shop = self.start_both()
        self.backup = self.directory / "backup"
        self.trade(self.shop, "old")

    def trade(self, shop: Cluster, word: str, name: str = "shop37") -> None:
        """Add a price, a sale, an order and a job; wait until all have arrived."""
        self.office.ask("SET", f"price:{word}", word)
        shop.ask("SET", f"sale:{word}", word)
        self.assert_works(shop, name)

    def restore_shop(self) -> Cluster:
        """Replace the shop by a new cluster with its backup, which lacks one trade."""
        self.shop.kvs(f"export --output {self.backup}")
        self.trade(self.shop, "new")
        self.shop.kill()
        shop = self.start_shop(None)
        shop.kvs(f"import {self.backup}")
        shop.asked.settings["KVS_LINK"] = str(self.link)
        shop.restart()
        for end in shop, self.office:
            end.wait_for("held", "push", "send", "receive")
        until("the prices heal", lambda: shop.ask("GET", "price:new"))
        return shop

    def test_shop_and_fill(self) -> None:
        """Both ends show the choices; ``--fill`` brings the lost sale back."""
        shop, office = self.restore_shop(), self.office
        for end in shop, office:
            shown = end.kvs("link resume")
            self.assertIn("deletes 1 key, such as shop37:sale:new", shown)
            self.assertIn("copies 1 key to the shop", shown)
            self.assertIn("1 element that may be lost in the shop", shown)
            self.assertIn("Nothing was changed.", shown)
        shop.kvs("link resume --fill")
        office.wait_for("live")
        self.assert_works(shop)
        self.assertEqual(shop.ask("GET", "sale:new"), "new")
        self.assertEqual(office.strings("shop37:sale:"), shop.strings("sale:"))
        self.assertEqual(len(office.queue("orders")), 3)

    def test_shop_and_continue(self) -> None:
        """``--continue`` at head office deletes the sale that the shop has lost."""
        shop, office = self.restore_shop(), self.office
        self.assertEqual(office.ask("GET", "shop37:sale:new"), "new")
        office.kvs("link resume shop37 --continue")
        until("the sale goes", lambda: not office.ask("EXISTS", "shop37:sale:new"))
        self.assert_works(shop)
        self.assertEqual(office.strings("shop37:sale:"), shop.strings("sale:"))

    def test_empty_shop(self) -> None:
        """A new machine with the old file gets the sales from head office."""
        office = self.office
        self.shop.ask("INCRBY", "sale:tea", "5000")
        until("the total arrives", lambda: office.ask("GET", "shop37:sale:tea"))
        self.shop.kill()
        shop, sales = self.start_shop(self.link), office.strings("shop37:sale:")
        shop.ask("INCR", "sale:tea")
        office.wait_for("held", "push", "send", "receive")
        self.assertIn("in 1 key it adds up", office.kvs("link resume"))
        shop.ask("SET", "sale:old", "other")
        again = office.kvs("link resume shop37 --fill", status=1)
        self.assertIn(
            "overwrites 1 key at head office (such as shop37:sale:old)", again
        )
        shop.ask("SET", "sale:old", "old")
        office.kvs("link resume shop37 --fill")
        office.wait_for("live")
        self.assertEqual(office.ask("GET", "shop37:sale:tea"), "5001")
        self.assertEqual(shop.strings("sale:").keys(), sales.keys())
        self.assert_works(shop)

    def test_office(self) -> None:
        """Shops keep their prices while head office is empty, and after its import."""
        office = self.office
        shops = {
            "shop37": self.shop,
            "shop38": self.start_shop(self.add_link("shop38")),
        }
        self.trade(shops["shop38"], "old", "shop38")
        office.kvs(f"export --output {self.backup}")
        for name, shop in shops.items():
            self.trade(shop, "new", name)
        secret = self.directory / "other-secret"
        secret.write_text(token_hex(32), "utf-8")
        office.asked.settings |= {
            "KVS_SECRET_FILE": str(secret),
            "KVS_DATA_DIR": str(self.directory / "other-data"),
        }
        office.restart()
        for name in shops:
            office.wait_for("held", "pull", "send", "receive", name=name)
        office.kvs(f"import --overwrite {self.backup}")

        def has_counted() -> bool:
            # Each queue notices the import by itself, and would hold again after an
            # earlier choice.
            shown = office.kvs("link resume")
            orders = shown.count("1 element that may be lost at head office")
            jobs = shown.count("head office has sent 1 element, and the shop has got 2")
            return orders == jobs == len(shops)

        for shop in shops.values():
            self.assertEqual(shop.ask("GET", "price:new"), "new")
        until("the preview counts what the backup lacks", has_counted)
        self.assertIn("or --all", office.kvs("link resume --continue", status=2))
        self.assertIn("one shop", office.kvs("link resume --take-back --all", status=2))
        said = office.kvs("link resume shop37 --take-back")
        self.assertIn("deletes none, and copies 1 key to head office", said)
        until("the price is back", lambda: office.ask("GET", "price:new"))
        office.kvs("link resume --continue --all")
        for name, shop in shops.items():
            office.wait_for("live", name=name)
            self.assert_works(shop, name)
            self.assertEqual(shop.strings("price:"), office.strings("price:"))
            self.assertEqual(office.strings(f"{name}:sale:"), shop.strings("sale:"))
            self.assertEqual(shop.ask("GET", "price:new"), "new")

    def test_import_that_breaks_off(self) -> None:
        """Both ends name the pause, until the operator gives the import up."""
        office, shop = self.office, self.shop
        office.kvs(f"export --output {self.backup}")
        *lines, end = self.backup.read_bytes().splitlines(keepends=True)
        self.backup.write_bytes(b"".join([*lines, b'{"type":"key"}\n', end]))
        said = office.kvs(f"import --overwrite {self.backup}", status=2)
        self.assertIn("kvs link unpause", said)
        office.restart()
        shop.ask("LPUSH", "orders", "next")
        shop.wait_for_reason("paused until an import at head office has finished")
        self.assertIn("kvs link unpause", office.kvs("status"))
        self.assertEqual(shop.queue("orders"), ["next"])
        self.assertIn("The pause has ended", office.kvs("link unpause"))
        self.assertIn("No import has paused", office.kvs("link unpause"))
        self.assert_works(shop)
        self.assertEqual(office.queue("orders").count("next"), 1)

    def test_import_beside_a_live_link(self) -> None:
        """An import sets prices back; sales heal, and lists wait for the operator."""
        office, shop = self.office, self.shop
        office.kvs(f"export --output {self.backup}")
        office.ask("SET", "price:old", "raised")
        shop.ask("SET", "sale:old", "corrected")
        self.trade(shop, "new")
        office.kvs(f"import --overwrite {self.backup}")
        until("the old price is back", lambda: shop.ask("GET", "price:old") == "old")
        # An idle rule would compare its ends only after minutes.
        shop.ask("SET", "sale:next", "next")
        shop.ask("LPUSH", "orders", "next")
        office.ask("LPUSH", "shop37:jobs", "next")
        office.wait_for("held", "send", "receive")
        # A choice for the hold of the empty list would not be valid for this job.
        until(
            "the hold counts the job",
            lambda: any(
                one.get("hold", {}).get("repeats")
                for one in office.links()["shop37"]["rules"]
            ),
        )
        office.kvs("link resume shop37 --continue")
        self.assert_works(shop)
        self.assertEqual(office.strings("shop37:sale:"), shop.strings("sale:"))
        self.assertEqual(office.queue("orders").count("next"), 1)
        self.assertEqual(shop.queue("jobs").count("next"), 1)
