"""OBJECT and MEMORY."""

from __future__ import annotations

from tests.support.resp.redis_case import RedisCase


class ObjectTests(RedisCase):
    """Tools can describe values, also through a proxy."""

    def setUp(self) -> None:
        self.start(4, k=3)
        self.cluster.advance(2)
        self.ask = self.connect(3).ask

    def test_encodings(self) -> None:
        """They are those of Redis for a new key with the same value."""
        long = "x" * 65
        self.assertIsNone(self.ask("OBJECT", "ENCODING", "k"))
        for command, encoding in (
            ("SET k 12", b"int"),
            ("INCR k", b"int"),
            ("SET k 012", b"embstr"),
            (f"SET k {long}", b"raw"),
            ("HSET k a 1", b"listpack"),
            (f"HSET k a {long}", b"hashtable"),
            ("SADD k 1 2", b"intset"),
            ("SADD k 1 a", b"hashtable"),
            ("ZADD k 1 a", b"listpack"),
            (f"ZADD k 1 {long}", b"skiplist"),
        ):
            self.ask("DEL", "k")
            self.ask(*command.split())
            self.assertEqual(self.ask("OBJECT", "ENCODING", "k"), encoding, command)

    def test_figures(self) -> None:
        """The size is that of key and value; reads are not tracked."""
        self.assertIsNone(self.ask("MEMORY", "USAGE", "key"))
        self.assertIsNone(self.ask("OBJECT", "FREQ", "key"))
        self.ask("SET", "key", "x" * 1000)
        self.assertEqual(self.ask("MEMORY", "USAGE", "key", "SAMPLES", 0), 1005)
        self.assertEqual(self.ask("OBJECT", "REFCOUNT", "key"), 1)
        self.assertEqual(self.ask("OBJECT", "IDLETIME", "key"), 0)
        self.assert_refused(self.ask("OBJECT", "FREQ", "key"), "not tracked")
        self.assert_refused(self.ask("MEMORY", "USAGE", "key", "x"), "syntax")

    def test_without_a_key(self) -> None:
        """HELP answers, and other subcommands point to it."""
        for name in ("OBJECT", "MEMORY"):
            self.assertIn("Subcommands", str(self.ask(name, "HELP")))
            self.assert_refused(self.ask(name, "STATS"), f"see {name} HELP")
