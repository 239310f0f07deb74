"""The TTLs of hash fields in mirrors (R63)."""

from __future__ import annotations

from tests.support.links.chain import ChainCase
from twisted_kvs.core.crdt.contents import content_of
from twisted_kvs.simulation.world.values import durable_values


class FieldTests(ChainCase):
    """Head office has a small hash and a large one, with TTLs for some fields."""

    def setUp(self) -> None:
        self.start()
        for key, count in ("price:small", 3), ("price:large", 2500):
            self.office("HSET", key, *range(2 * count), "offer", "<cheap>")
            self.office("HEXPIRE", key, 20, "FIELDS", 2, 0, "offer")
        self.advance(5)

    def check(self) -> None:
        self.assert_mirrored()
        for key in "price:small", "price:large":
            words = "HPEXPIRETIME", key, "FIELDS", 3, 0, 2, "offer"
            self.assertEqual(self.shop(*words), self.office(*words))

    def test_changes(self) -> None:
        """The TTLs arrive, and so does a change of nothing but a TTL."""
        self.check()
        for key in "price:small", "price:large":
            self.office("HPERSIST", key, "FIELDS", 1, 0)
        self.advance(5)
        self.check()

    def test_link_down(self) -> None:
        """Both ends drop expired fields by themselves; a renewal brings one back."""
        self.chain.cut_line()
        for key in "price:small", "price:large":
            self.office("HPERSIST", key, "FIELDS", 1, 0)
        self.advance(20)
        self.assertEqual(self.shop("HMGET", "price:large", 0, "offer"), [None, None])
        for node in *self.shop.primaries(), *self.office.primaries():
            [small] = durable_values(node)("price:small")
            self.assertNotIn(b"offer", content_of(small.value or b"").items)
        self.chain.heal()
        self.chain.reach("live")
        self.advance(5)
        self.check()
