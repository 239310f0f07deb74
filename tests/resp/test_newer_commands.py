"""The commands that Redis 7.2 has added, and sharded pub/sub."""

from __future__ import annotations

from .redis_case import OneNodeCase, RedisCase


class CommandTests(OneNodeCase):
    """They answer as in Redis."""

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
