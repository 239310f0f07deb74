"""Commands for strings and keys."""

from __future__ import annotations

from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.commands.families.expiry import EXPIRES_MAX_US


class StringTests(OneNodeCase):
    """Commands do what they do in Redis."""

    def test_get_and_set(self) -> None:
        """A value is read as it was written, also if it is no text."""
        self.assert_replies(
            ("GET a", None),
            ("SET a 1", "OK"),
            ("GET a", b"1"),
            ("STRLEN a", 1),
            ("TYPE a", "string"),
            ("TYPE b", "none"),
            ("GETSET a 2", b"1"),
            ("GETDEL a", b"2"),
            ("GET a", None),
        )
        for value in (
            b"",
            b'"',
            b"\\",
            b"\xff\x00",
            "\u00e9\u20ac".encode(),
            b'{"a":1}',
        ):
            self.assertEqual(self.ask("SET", "k", value), "OK")
            self.assertEqual(self.ask("GET", "k"), value)

    def test_conditions(self) -> None:
        """NX writes only a new key, XX only an old one."""
        self.assert_replies(
            ("SET a 1 XX", None),
            ("SET a 1 NX", "OK"),
            ("SET a 2 NX", None),
            ("SET a 2 NX GET", b"1"),
            ("SET a 3 XX GET", b"1"),
            ("SETNX a 4", 0),
            ("SETNX b 4", 1),
            ("MSETNX b 5 c 5", 0),
            ("MSETNX c 5 d 5", 1),
            ("MGET a b c d e", [b"3", b"4", b"5", b"5", None]),
        )

    def test_several_keys(self) -> None:
        """MSET writes all keys; DEL and EXISTS count those with a value."""
        self.assert_replies(
            ("MSET a 1 b 2 c 3", "OK"),
            ("EXISTS a b x a", 3),
            ("DEL a b x", 2),
            ("EXISTS a b c", 1),
            ("UNLINK c c", 1),
            ("DEL c", 0),
        )

    def test_times(self) -> None:
        """Values expire when they should."""
        self.assert_replies(
            ("SET a 1 EX 10", "OK"),
            ("TTL a", 10),
            ("PERSIST a", 1),
            ("PERSIST a", 0),
            ("TTL a", -1),
            ("TTL b", -2),
            ("EXPIRE a 100 XX", 0),
            ("EXPIRE a 100 NX", 1),
            ("EXPIRE a 50 GT", 0),
            ("EXPIRE a 50 LT", 1),
            ("SET a 2 KEEPTTL", "OK"),
            ("TTL a", 50),
            ("GETEX a PX 1500", b"2"),
            ("SETEX b 1 x", "OK"),
            ("PSETEX c 900 x", "OK"),
        )
        self.cluster.advance(1.1)
        self.assert_replies(("MGET a b c", [b"2", None, None]))
        self.cluster.advance(1)
        self.assert_replies(("GET a", None), ("EXPIRE a 5", 0), ("SET a 1", "OK"))
        self.assert_replies(("EXPIRE a -1", 1), ("EXISTS a", 0))

    def test_far_times(self) -> None:
        """What Redis accepts is accepted, and kept as the latest time of the store."""
        self.assert_replies(
            ("SET a 1", "OK"),
            (f"PEXPIREAT a {2**63 - 1}", 1),
            ("EXPIRETIME a", EXPIRES_MAX_US // 10**6),
            (f"PEXPIREAT a {-(2**63)}", 1),
            ("EXISTS a", 0),
        )
        self.assert_refused(self.ask("PEXPIRE", "a", 2**63 - 1), "invalid expire time")

    def test_moving(self) -> None:
        """A value keeps its time when it gets another key."""
        self.assert_replies(
            ("SET a 1 EX 10", "OK"),
            ("RENAME a b", "OK"),
            ("EXISTS a", 0),
            ("TTL b", 10),
            ("SET c 2", "OK"),
            ("RENAMENX b c", 0),
            ("COPY b c", 0),
            ("COPY b c REPLACE", 1),
            ("MGET b c", [b"1", b"1"]),
        )
        self.assert_refused(self.ask("RENAME", "x", "y"), "no such key")

    def test_parts(self) -> None:
        """GETRANGE counts from both ends."""
        self.ask("SET", "a", "This is a string")
        self.assert_replies(
            ("GETRANGE a 0 3", b"This"),
            ("GETRANGE a -3 -1", b"ing"),
            ("GETRANGE a 10 100", b"string"),
            ("GETRANGE a 5 2", b""),
            ("GETRANGE b 0 -1", b""),
        )

    def test_append_nothing(self) -> None:
        """
        An empty APPEND creates a missing key, and leaves a value and its TTL alone.
        """
        self.assert_replies(("SET a abc EX 100", "OK"))
        self.assertEqual([self.ask("APPEND", key, "") for key in "ab"], [3, 0])
        self.assert_replies(("MGET a b", [b"abc", b""]), ("TTL a", 100))

    def test_errors(self) -> None:
        """A command that cannot be done says what is expected, and writes nothing."""
        for command, text in (
            ("GET", "wrong number of arguments for 'get'"),
            ("SET a 1 EX", "syntax error"),
            ("SET a 1 EX 0", "invalid expire time in 'set'"),
            ("SET a 1 EX x", "not an integer"),
            ("SET a 1 EX 1 PX 1", "syntax error"),
            ("SET a 1 NX XX", "syntax error"),
            ("SET a 1 EX 99999999999999999", "invalid expire time"),
            ("MSET a 1 b", "wrong number of arguments for 'mset'"),
            ("EXPIRE a 1 SOON", "Unsupported option"),
            ("MODULE LIST", "use a Lua script"),
            ("NONSENSE a", "unknown command 'NONSENSE'"),
            ("GET " + "k" * 4097, "the limit is 4096"),
        ):
            self.assert_refused(self.ask(*command.split()), text)
        self.assert_refused(self.ask("SET", "a", "x" * 2**24 + "x"), "the limit is")
        self.assert_replies(("DBSIZE", 0))

    def test_http_sees_the_same(self) -> None:
        """What a Redis client writes is a JSON string for HTTP clients."""
        self.ask("SET", "a", 'say "hi"')
        client = self.client()
        self.assertEqual(client.get(self.names[0], "a"), 'say "hi"')
        client.put(self.names[0], "b", {"n": [1, 2]})
        self.assert_replies(("GET b", b'{"n":[1,2]}'))
