"""Commands that list keys."""

from __future__ import annotations

from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.requests.store_reads.queries import LocalQueries
from twisted_kvs.resp.commands import listings


class ListingTests(OneNodeCase):
    """Clients find all keys that they look for."""

    def setUp(self) -> None:
        super().setUp()
        for start in range(0, 1000, 250):
            pairs = [f"k{n:03} x" for n in range(start, start + 250)]
            self.ask("MSET", *" ".join(pairs).split())
        self.ask("MSET", "a[1]", "x", "a*", "x", "\u00e9", "x")

    def scan(self, *options: str) -> list[object]:
        """Return all keys that SCAN finds."""
        found: list[object] = []
        cursor: object = b"0"
        while True:
            assert isinstance(cursor, bytes)
            self.assertLess(int(cursor), 2**53)
            reply = self.ask("SCAN", cursor, *options)
            assert isinstance(reply, list)
            cursor, keys = reply
            found += keys
            if cursor == b"0":
                return found

    def test_scan(self) -> None:
        """SCAN returns each key once, whatever the size of its pages."""
        for count in (10, 333, 5000):
            found = self.scan("COUNT", str(count))
            self.assertEqual(len(found), 1003)
            self.assertEqual(len(set(found)), 1003)
        self.assertEqual(len(self.scan("MATCH", "k00?", "COUNT", "100")), 10)
        self.assertEqual(self.scan("TYPE", "hash", "COUNT", "1000"), [])
        for command, problem in (
            ("SCAN 5", "does not know the cursor"),
            ("SCAN x", "invalid cursor"),
            ("SCAN 0 COUNT", "syntax error"),
            ("SCAN 0 SIZE 5", "syntax error"),
        ):
            self.assert_refused(self.ask(*command.split()), problem)

    def test_counting(self) -> None:
        """DBSIZE lists no key, and counts none that has expired, however many."""
        self.patch(LocalQueries, "list_keys", None)
        now_ms = self.cluster.wall_us(self.names[0]) // 1000
        for n in range(150):
            self.ask("PEXPIREAT", f"k{n:03}", now_ms + (1000 if n < 3 else 1100))
        self.ask("RPUSH", "list", *["x" * 100] * 300)
        for after_ms, size in (950, 1004), (1050, 1001), (1150, 854):
            passed_ms = self.cluster.wall_us(self.names[0]) // 1000 - now_ms
            self.cluster.advance((after_ms - passed_ms) / 1000)
            self.assert_replies(("DBSIZE", size))

    def test_old_cursors(self) -> None:
        """A node remembers a limited number of cursors."""
        two = LruCache[int, str](2, size=lambda cursor, after: 1)
        self.patch(self.port_of().shared.listings, "_cursors", two)
        replies = [self.ask("SCAN", "0", "COUNT", count) for count in (1, 2, 3)]
        cursors = [reply[0] for reply in replies if isinstance(reply, list)]
        self.assert_refused(self.ask("SCAN", cursors[0]), "begin again with 0")
        self.assertIsInstance(self.ask("SCAN", cursors[1]), list)

    def test_patterns(self) -> None:
        """Patterns mean what they mean in Redis."""
        for pattern, keys in (
            ("k99[5-7]", [b"k995", b"k996", b"k997"]),
            ("k99[^0-8]", [b"k999"]),
            ("*00", [b"k000"] + [b"k%d00" % n for n in range(1, 10)]),
            (r"a\[1\]", [b"a[1]"]),
            (r"a\*", [b"a*"]),
            ("\u00e9", ["\u00e9".encode()]),
            ("nothing", []),
            ("k99[7-6]", [b"k996", b"k997"]),
            (r"a[\[]1[\]]", [b"a[1]"]),
            ("a[^]", [b"a*"]),
        ):
            self.assertEqual(self.ask("KEYS", pattern), keys, pattern)
        self.assert_refused(self.ask("KEYS", "a" * 1025), "1024 bytes")

    def test_many_stars(self) -> None:
        """A pattern that fits in more ways than could ever be tried is answered."""
        self.ask("SET", "a" * 200, "x")
        self.assertEqual(self.ask("KEYS", "*a" * 100 + "*b"), [])
        self.assertEqual(self.ask("KEYS", "*a" * 100), [b"a" * 200])

    def test_many_searches(self) -> None:
        """Searches that wait for each other are all answered."""
        lines = [self.connect() for _ in range(300)]
        for line in lines:
            line.send("KEYS", "k001")
        self.assertEqual([line.answer() for line in lines], [[b"k001"]] * 300)

    def test_all(self) -> None:
        """Keys can be counted, drawn and deleted."""
        self.assert_replies(("DBSIZE", 1003))
        self.assertIsInstance(self.ask("RANDOMKEY"), bytes)
        self.patch(listings, "LISTED_KEYS_MAX", 1000)
        self.assert_refused(self.ask("KEYS", "*"), "use SCAN")
        self.assert_refused(self.ask("FLUSHDB", "NOW"), "syntax error")
        self.assert_replies(("FLUSHDB ASYNC", "OK"), ("DBSIZE", 0), ("RANDOMKEY", None))
