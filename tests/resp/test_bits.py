"""Commands that change a part of a string; ``test_redis_oracle`` has their options."""

from __future__ import annotations

from twisted_kvs.core.settings import MIB

from .redis_case import OneNodeCase


class PartsTests(OneNodeCase):
    """APPEND, SETRANGE and the bit commands work on ordinary strings."""

    def test_substrings(self) -> None:
        """A change keeps the TTL, fills a gap with zeros, and works on a counter."""
        self.assert_replies(
            ("INCR a", 1),
            ("EXPIRE a 100", 1),
            ("APPEND a 0", 2),
            ("INCR a", 11),
            ('SETRANGE a 3 "x', 5),
            ("SETRANGE a 0 2", 5),
            ("GET a", b'21\0"x'),
            ("TTL a", 100),
        )

    def test_long_bitmap(self) -> None:
        """Bits are found and counted anywhere in a long string."""
        self.assert_replies(
            ("SETBIT a 3000001 1", 0),
            ("SETBIT a 3000001 1", 1),
            ("GETBIT a 3000001", 1),
            ("BITPOS a 1", 3000001),
            ("BITOP NOT b a", 375001),
            ("BITPOS b 0 3 -1 BIT", 3000001),
            ("BITCOUNT b 3 -2 BIT", 3000003),
            ("BITOP AND c a b", 375001),
            ("BITCOUNT c", 0),
        )

    def test_an_empty_range(self) -> None:
        """As in Redis, BITCOUNT ignores the unit of a reversed range from the end."""
        self.assert_replies(("SET b x", "OK"), ("BITCOUNT b -1 -5 x", 0))
        self.assert_refused(self.ask("BITCOUNT", "b", 1, 0, "x"), "syntax error")

    def test_fields(self) -> None:
        """An integer within a string wraps, saturates or stays when it overflows."""
        self.assert_replies(
            ("BITFIELD a SET i8 3 127 INCRBY i8 3 1", [0, -128]),
            ("BITFIELD a OVERFLOW SAT INCRBY u8 3 200", [255]),
            ("BITFIELD a OVERFLOW FAIL INCRBY u8 3 1 GET u8 #1", [None, 224]),
            ("BITFIELD_RO a GET u16 0", [0x1FE0]),
        )

    def test_bloom_filter(self) -> None:
        """A transaction may set and test hundreds of bits of a bitmap of 1 MiB."""
        self.assert_replies((f"SETBIT a {8 * MIB - 1} 1", 0), ("MULTI", "OK"))
        for at in range(200):
            self.ask("SETBIT", "a", str(at * 40_000), "1")
            self.ask("GETBIT", "a", str(at * 40_000))
        self.assertEqual(self.ask("EXEC"), [0, 1] * 200)

    def test_limit(self) -> None:
        """No command lets a string grow beyond the limit for values."""
        self.start(1, k=1, value_bytes_max=4)
        self.cluster.advance(1)
        ask = self.connect().ask
        self.assertEqual(ask("APPEND", "a", "full"), 4)
        for command in "APPEND a x", f"SETRANGE a {2**62} x", "SETBIT a 32 0":
            self.assert_refused(ask(*command.split()), "the limit is 4")
        self.assertEqual(ask("GET", "a"), b"full")
