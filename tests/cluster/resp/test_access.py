"""Access tokens as passwords."""

from __future__ import annotations

import re
from functools import partial

from twisted.logger import capturedLogs

from tests.support.resp.libraries import library
from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import decode_header, encode_token

SECRET = b"s" * 32


class AccessTests(OneNodeCase):
    """A client may do what its token allows, as over HTTP."""

    options = {"decode": partial(decode_header, secrets=[SECRET])}

    def token(self, *rights: str, prefix: str = "", seconds: float = 3600) -> str:
        """Return a new token."""
        expires_s = self.cluster.wall_us(self.names[0]) / 1e6 + seconds
        return encode_token(
            AccessToken("shop", frozenset(rights), prefix, expires_s), SECRET
        )

    def test_passwords(self) -> None:
        """Without a valid token only a few commands are answered."""
        for command in (
            "GET a",
            "PING",
            "INFO",
            "MULTI",
            "EXEC",
            "CLIENT LIST",
            "CLUSTER SLOTS",
        ):
            refused = self.ask(*command.split())
            self.assert_refused(refused, "NOAUTH Authentication required")
        self.assert_refused(self.ask("HELLO", 3), "NOAUTH")
        self.assert_refused(self.ask("AUTH", "x"), "WRONGPASS the token is invalid")
        self.assertEqual(self.ask("AUTH", "any user", self.token("read")), "OK")
        self.assertEqual(self.ask("GET", "a"), None)
        self.assertEqual(self.ask("RESET"), "RESET")
        self.assert_refused(self.ask("GET", "a"), "NOAUTH")
        told = self.ask("HELLO", 3, "AUTH", "default", self.token("read"))
        assert isinstance(told, dict)
        self.assertEqual(told[b"proto"], 3)

    def test_rights(self) -> None:
        """Each command needs its right, and its keys must be allowed."""
        self.ask("AUTH", self.token("read", prefix="cart/"))
        self.assertEqual(self.ask("GET", "cart/1"), None)
        self.assert_refused(self.ask("GET", "other"), "NOPERM")
        self.assert_refused(self.ask("SET", "cart/1", "x"), "right write")
        self.assert_refused(self.ask("EXPIRE", "cart/none", 5), "right write")
        self.ask("MULTI")
        self.assert_refused(self.ask("SET", "cart/1", "x"), "right write")
        self.assert_refused(self.ask("EXEC"), "EXECABORT")
        self.assert_refused(self.ask("KEYS", "*"), "begin with 'cart/'")
        self.assertEqual(self.ask("KEYS", "cart/*"), [])
        self.ask("AUTH", self.token("write", prefix="cart/"))
        self.assertEqual(self.ask("SET", "cart/1", "x"), "OK")
        self.assert_refused(self.ask("SET", "cart/1", "x", "NX"), "right read")
        self.assert_refused(self.ask("MSET", "cart/1", "y", "other", "y"), "NOPERM")
        self.assertEqual(self.ask("DEL", "cart/1"), 1)
        self.assert_refused(self.ask("CLIENT", "KILL", "ID", 1), "right admin")

    def test_a_token_sees_its_own_connections(self) -> None:
        """A worker of RQ looks up its address there, and exits after an error."""
        own = self.token("read", "write")
        for name, token in ("twin", own), ("stranger", self.token("read")):
            other = self.connect(0)
            other.ask("AUTH", token), other.ask("CLIENT", "SETNAME", name)
        self.connect(0)
        self.ask("AUTH", own), self.ask("CLIENT", "SETNAME", "worker")
        for words in (), ("TYPE", "normal"), ("ID", *range(1, 9)):
            listed = str(self.ask("CLIENT", "LIST", *words))
            names = sorted(re.findall(r" name=(\w*)", listed))
            self.assertEqual(names, ["twin", "worker"])
        self.ask("AUTH", self.token("admin"))
        self.assertIn("name=stranger", str(self.ask("CLIENT", "LIST")))

    def test_functions(self) -> None:
        """
        Only a token for all keys changes functions.  They run with the caller's token.
        """
        code = library("f", "return redis.call('incr', args[1])")
        self.ask("AUTH", self.token("read", "write"))
        self.assertEqual(self.ask("FUNCTION", "LOAD", code), b"f")
        for token in self.token("read"), self.token("read", "write", prefix="cart/"):
            self.ask("AUTH", token)
            for words in (
                ["LOAD", "REPLACE", code],
                ["DELETE", "f"],
                ["FLUSH"],
                ["KILL"],
            ):
                self.assert_refused(self.ask("FUNCTION", *words), "NOPERM")
            self.assert_refused(self.ask("FCALL", "f", 0, "other"), "NOPERM")
        self.assertEqual(self.ask("FCALL", "f", 0, "cart/1"), 1)

    def test_lists(self) -> None:
        """Blocking commands and moves need their rights, for all of their keys."""
        self.ask("AUTH", self.token("read", "write", prefix="cart/"))
        self.assertEqual(self.ask("RPUSH", "cart/q", "x" * 3000, "y"), 2)
        for command in (
            "BLPOP cart/q other 0",
            "BLMPOP 0 2 cart/q other LEFT",
            "BLMOVE cart/q other LEFT LEFT 0",
            "XREAD BLOCK 0 STREAMS cart/s other $ $",
            "KVS.ELEMENTS other list 0",
        ):
            self.assert_refused(self.ask(*command.split()), "NOPERM")
        self.assertEqual(self.ask("BLPOP", "cart/q", 0), [b"cart/q", b"x" * 3000])
        for has, lacks in (("read", "write"), ("write", "read")):
            self.ask("AUTH", self.token(has))
            for key in ("cart/q", "empty"):
                self.assert_refused(self.ask("BLPOP", key, 0), f"right {lacks}")

    def test_expiry_while_blocked(self) -> None:
        """A worker whose token has expired gets no job, and the job stays."""
        self.ask("AUTH", self.token("read", "write"))
        for wait_s in (1.6, 2.5):
            worker, key = self.connect(), f"q{wait_s}"
            worker.ask("AUTH", self.token("read", "write", seconds=1.5))
            worker.send("BLPOP", key, 0)
            self.cluster.advance(wait_s)
            self.ask("RPUSH", key, "job")
            self.cluster.advance(8)
            [reply] = worker.received()
            self.assert_refused(reply, "expired")
            self.assertEqual(self.ask("LRANGE", key, 0, -1), [b"job"])

    def test_channels_of_sentinels(self) -> None:
        """Any token may wait for another master, but not for other keys."""
        self.ask("AUTH", self.token("write", prefix="cart/"))
        self.assert_refused(self.ask("PSUBSCRIBE", "*"), "NOPERM")
        told = self.ask("SUBSCRIBE", "+switch-master")
        self.assertEqual(told, [b"subscribe", b"+switch-master", 1])

    def test_expiry(self) -> None:
        """A token expires for open connections, too."""
        self.ask("AUTH", self.token("read", "write", seconds=5))
        self.assertEqual(self.ask("SET", "a", "1"), "OK")
        self.cluster.advance(6)
        self.assert_refused(self.ask("SET", "a", "2"), "has expired")

    def test_subscribers(self) -> None:
        """A subscriber is disconnected when its token ends, with or without changes."""
        self.ask("AUTH", self.token("write"))
        for writes in (False, True):
            line = self.connect()
            line.ask("AUTH", self.token("read", seconds=5))
            line.ask("SUBSCRIBE", "__keyevent@0__:set")
            self.cluster.advance(5)
            if writes:
                self.ask("SET", "secret", "1")
            self.cluster.advance(2)
            (error,) = line.received()
            self.assert_refused(error, "has expired")
            self.assertTrue(line.closed)

    def test_channels(self) -> None:
        """The token must allow the keys of all channels, also a token sent later."""
        self.ask("HELLO", 3, "AUTH", "default", self.token("read", prefix="cart/"))
        self.assert_refused(self.ask("SUBSCRIBE", r"__keyspace@0__:\cart/1"), "NOPERM")
        self.assertIsInstance(self.ask("PSUBSCRIBE", "__keyspace@0__:cart/*"), list)
        for token in (self.token("write"), self.token("read", prefix="cart/1")):
            self.assert_refused(self.ask("AUTH", token), "NOPERM")
        self.assertEqual(self.ask("AUTH", self.token("read")), "OK")

    def test_messages(self) -> None:
        """Channels need the prefix, as keys do: read to subscribe, write to publish."""
        self.ask("HELLO", 3, "AUTH", "default", self.token("read", prefix="cart/"))
        self.assertIsInstance(self.ask("PSUBSCRIBE", "cart/*"), list)
        self.assertIsInstance(self.ask("SUBSCRIBE", "cart/1"), list)
        for command in ("PUBLISH cart/1 x", "SUBSCRIBE news", "PSUBSCRIBE cart*"):
            self.assert_refused(self.ask(*command.split()), "NOPERM")
        self.assert_refused(self.ask("PSUBSCRIBE", b"c\xffart/*"), "NOPERM")
        other = self.connect()
        other.ask("AUTH", self.token("read", "write", prefix="news/"))
        for command in (
            "PUBLISH cart/1 x",
            "PUBSUB NUMSUB cart/1",
            "PUBSUB CHANNELS *",
        ):
            self.assert_refused(other.ask(*command.split()), "NOPERM")
        self.assertEqual(other.ask("PUBSUB", "CHANNELS"), [])
        self.assertEqual(other.ask("PUBSUB", "NUMPAT"), 0)
        other.ask("AUTH", self.token("write", prefix="cart/"))
        self.assertEqual(other.ask("PUBLISH", "cart/1", "x"), 2)

    def test_a_prefix_of_the_notifications(self) -> None:
        """A token with the prefix ``__`` gets no notifications about other keys."""
        self.ask("AUTH", self.token("read", prefix="__"))
        for pattern in ("__*", "__keyspace@*", "__keyevent@0__:*", "__keyspace@0__:*"):
            self.assert_refused(self.ask("PSUBSCRIBE", pattern), "NOPERM")

    def test_what_concerns_other_clients(self) -> None:
        """
        A token with a prefix neither counts other clients' keys nor ends their events.
        """
        self.ask("AUTH", self.token("read", "write", prefix="a"))
        self.ask("SET", "a", "1")
        self.assertEqual(self.ask("INFO", "keyspace"), b"# Keyspace\r\n")
        option = b"notify-keyspace-events"
        for right, after in (("write", b"AKE"), ("admin", b"")):
            self.ask("AUTH", self.token(right))
            self.assertEqual(self.ask("CONFIG", "SET", option, ""), "OK")
            self.assertEqual(self.ask("CONFIG", "GET", option), [option, after])

    def test_a_prefix_with_a_star(self) -> None:
        """FLUSHDB deletes the keys that begin with the token's prefix."""
        self.ask("AUTH", self.token("read", "write"))
        self.ask("MSET", "a*1", "x", "ab", "x")
        line = self.connect()
        line.ask("AUTH", self.token("read", "write", prefix="a*"))
        self.assertEqual((line.ask("FLUSHDB"), self.ask("KEYS", "*")), ("OK", [b"ab"]))


class RequestLogTests(OneNodeCase):
    """Operators may log all commands."""

    options = {"logs_requests": True}

    def test_log(self) -> None:
        """A line has the command and its status, and never an argument."""
        with capturedLogs() as events:
            self.ask("SET", "secret-key", "secret-value")
            self.ask("GET", "secret-key")
            self.ask("AUTH", "secret-password")
        lines = [event["log_format"].format(**event) for event in events]
        self.assertIn("192.168.1.1 SET: 200 in", lines[0])
        self.assertEqual(len(lines), 3)
        self.assertNotIn("secret", "".join(lines))
