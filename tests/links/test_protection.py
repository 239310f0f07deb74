"""The keys of links stay protected while head office changes rules and shops."""

from __future__ import annotations

from .test_registry import ShopsCase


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
