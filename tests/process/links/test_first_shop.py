"""The two commands that add a shop."""

from __future__ import annotations

from .clusters import ShopsCase


class FirstShopTests(ShopsCase):
    """``kvs link add`` at head office, and ``KVS_LINK=FILE kvs serve`` in the shop."""

    def test_two_commands(self) -> None:
        """All four rules work over TLS, and only its owner writes a mirrored key."""
        office, shop = self.start_both()
        self.assertIn(f"https://{office.asked.name}", self.link.read_text("utf-8"))
        self.assert_works(shop)
        import redis  # The README's test command does without it.

        for end, key, cause in (
            (shop, "price:probe", "is pulled from head office"),
            (office, "shop37:sale:probe", "is pushed by the shop shop37"),
        ):
            error = self.assertRaises(redis.ResponseError, end.ask, "SET", key, "1")
            self.assertIn(cause, str(error))
        for end in shop, office:
            end.wait_for("live")
