"""The commands of Redis 7.2 and later, and sharded pub/sub."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.commands.node_state.step_context import NodeParts
from twisted_kvs.requests.execution import state_readers


class CommandTests(OneNodeCase):
    """The newer commands answer as in Redis."""

    def test_replies(self) -> None:
        """WITHSCORE adds the score, and WAITAOF counts the disks."""
        self.assert_replies(
            ("ZADD z 1 a 2.5 b", 2),
            ("ZRANK z b WITHSCORE", [1, b"2.5"]),
            ("ZREVRANK z b withscore", [0, b"2.5"]),
            ("ZRANK z c WITHSCORE", None),
            ("WAITAOF 1 0 0", [1, 0]),
            ("CLIENT NO-TOUCH ON", "OK"),
        )
        self.assert_refused(self.ask("ZRANK", "z", "a", "WITHSCORES"), "syntax error")
        self.assert_refused(self.ask("WAITAOF", 2, 0, 0), "out of range")
        self.assert_refused(
            self.ask("LPOS", "l", "a", "RANK", -(2**63)), "out of range"
        )

    def test_after_7_2(self) -> None:
        """``tests/apps/test_newer_commands.py`` compares these with Valkey."""
        self.assert_replies(
            ("SET k 1 IFEQ 1", None),
            ("INCR k", 1),
            ("SET k 2 IFEQ 1", "OK"),
            ("DELIFEQ k 1", 0),
            ("DELIFEQ k 2", 1),
            ("HSET h a 1 b 2", 2),
            ("HGETDEL h FIELDS 3 a a c", [b"1", None, None]),
            ("HSCAN h 0 NOVALUES", [b"0", [b"b"]]),
            ("XADD s 1 f v", b"1-0"),
            ("XADD s 2 f w", b"2-0"),
            ("XREAD STREAMS s none + +", [[b"s", [[b"2-0", [b"f", b"w"]]]]]),
        )

    def test_scripts_do_not_block(self) -> None:
        """A pop takes what is there, and WAIT returns at once."""
        self.ask("RPUSH", "l", "a")
        for popped in [b"l", b"a"], None:
            script = "return {redis.call('blpop', 'l', 0), redis.call('wait', 1, 0)}"
            self.assertEqual(self.ask("EVAL", script, 0), [popped, 0])

    def test_monitor(self) -> None:
        """MONITOR shows only the commands that could run."""
        (monitor := self.connect()).ask("MONITOR")
        for name in "JUGGLE", "GET", "PING":
            self.ask(name)
        self.assertIn('"PING"', str(monitor.answer()))


class BlockedTests(RedisCase):
    """A client of the second of three nodes waits."""

    def setUp(self) -> None:
        self.start(3)
        self.ask, self.waiting = self.connect(1).ask, self.connect(1)
        self.ask("EXISTS", "k")

    def test_counted_when_blocked(self) -> None:
        """A new connection misses no entry that is added after INFO has counted it."""
        self.waiting.send("XREAD", "BLOCK", 0, "STREAMS", "k", "$")
        self.assertIn("blocked_clients:0", str(self.ask("INFO", "clients")))
        self.cluster.advance(0.5)
        self.assertIn("blocked_clients:1", str(self.ask("INFO", "clients")))
        self.ask("XADD", "k", 1, "f", "v")
        self.assertEqual(self.waiting.answer(), [[b"k", [[b"1-0", [b"f", b"v"]]]]])

    def test_expired_meanwhile(self) -> None:
        """An element that expires during its transaction is not handed out."""

        def after_20_ms(wall_us: Callable[[], int], **others: Any) -> NodeParts:
            return NodeParts(wall_us=lambda: wall_us() + 20_000, **others)

        # A simulated clock stands still during a request.
        self.patch(state_readers, "NodeParts", after_20_ms)
        self.setUp()
        self.waiting.send("BLPOP", "k", 0)
        self.cluster.advance(0.5)
        for command in "MULTI", "RPUSH k stale", "PEXPIRE k 1", "EXEC":
            self.ask(*command.split())
        self.cluster.advance(0.02)
        self.ask("RPUSH", "k", "fresh")
        self.assertEqual(self.waiting.answer(), [b"k", b"fresh"])


class ShardChannelTests(RedisCase):
    """Shard channels reach all nodes, and are apart from other channels."""

    def test_apart(self) -> None:
        """Neither kind of subscriber gets or counts the messages of the other."""
        self.start(2, k=2)
        line, ask = self.connect(0), self.connect(1).ask
        self.assertEqual(line.ask("SUBSCRIBE", "a"), [b"subscribe", b"a", 1])
        self.assertEqual(line.ask("SSUBSCRIBE", "a"), [b"ssubscribe", b"a", 1])
        self.assertEqual(line.ask("PSUBSCRIBE", "*"), [b"psubscribe", b"*", 2])
        self.assertEqual(ask("SPUBLISH", "a", "x"), 1)
        ask("EVAL", "redis.call('spublish', 'a', 'x')", 0)
        self.assertEqual(line.received(), [[b"smessage", b"a", b"x"]] * 2)
        self.assertEqual(ask("PUBLISH", "a", "x"), 2)
        line.received()
        self.assertEqual(ask("PUBSUB", "CHANNELS"), [b"a"])
        self.assertEqual(line.ask("UNSUBSCRIBE"), [b"unsubscribe", b"a", 1])
        self.assertEqual(ask("PUBSUB", "SHARDCHANNELS"), [b"a"])
        self.assertEqual(ask("PUBSUB", "SHARDNUMSUB", "a", "b"), [b"a", 1, b"b", 0])
        self.assertEqual(line.ask("SUNSUBSCRIBE"), [b"sunsubscribe", b"a", 0])
        self.assert_refused(ask("PUBLISH", "__shardchannel__:a", "x"), "reserved")


class Redis74Tests(OneNodeCase):
    """What Redis 7.4 has added besides the TTLs of fields."""

    def test_maxage(self) -> None:
        """CLIENT KILL closes the connections that have at least this age."""
        self.connect()
        self.cluster.advance(5)
        young = self.connect()
        self.assert_replies(("CLIENT KILL MAXAGE 9", 0), ("CLIENT KILL MAXAGE 3", 1))
        self.assertEqual(young.ask("PING"), "PONG")
        for age, error in (0, "greater than 0"), ("x", "not an integer"):
            self.assert_refused(self.ask("CLIENT", "KILL", "MAXAGE", age), error)

    def test_watched_keys(self) -> None:
        """CLIENT INFO and INFO count the watched keys."""
        self.ask("WATCH", "a", "b")
        self.connect().ask("WATCH", "b")
        self.assertIn(" watch=2 ", str(self.ask("CLIENT", "INFO")))
        for field in "watching_clients:2", "total_watched_keys:2":
            self.assertIn(field, str(self.ask("INFO", "clients")))

    def test_version(self) -> None:
        """Clients, scripts and libraries see the same version."""
        self.assertIn("redis_version:7.4.0", str(self.ask("INFO", "server")))
        self.assertIn("7.4.0", str(self.ask("HELLO")))
        both = "{redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}"
        code = f"local v = {both} redis.register_function('f', function() return v end)"
        self.ask("FUNCTION", "LOAD", f"#!lua name=l\n{code}")
        for call in ("EVAL", f"return {both}"), ("FCALL", "f"):
            self.assertEqual(self.ask(*call, 0), [b"7.4.0", 0x070400])

    def test_clock(self) -> None:
        """A script can measure its CPU time."""
        script = "local at = os.clock() while os.clock() == at do end return 1"
        self.assertEqual(self.ask("EVAL", script, 0), 1)
