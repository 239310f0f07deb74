"""Hashes, sets and sorted sets stay decoded between commands, and never go stale."""

from __future__ import annotations

import random

from twisted_kvs.core.crdt import contents, decoded, state
from twisted_kvs.core.crdt.ranking import Ranking

from .redis_case import OneNodeCase, RedisCase

CHANGES = (
    *["ZADD k {n} {m} 1 {n}", "ZINCRBY k 0.{n} {m}"] * 4,
    *("ZADD k inf {m}", "ZREM k {m}", "ZPOPMIN k", "ZPOPMAX k 99", "DEL k"),
    *("ZREMRANGEBYSCORE k {n} {n}", "ZRANGESTORE k k 1 -1", "PEXPIRE k 1{n}"),
    "HSET k {m} text",
)


class DecodedTests(OneNodeCase):
    """The cache of one node."""

    def test_decoded_and_sorted_once(self) -> None:
        """After the first commands, no read or write decodes or sorts the value."""
        self.assert_replies(("ZADD k 1 a 2 b 3 c", 3), ("ZRANK k c", 2))
        self.patch(contents, "unpack_content", None)
        self.patch(state, "unpack_content", None)
        self.patch(Ranking, "__init__", None)
        self.assert_replies(
            ("ZINCRBY k 5 a", b"6"),
            ("ZREM k missing", 0),
            ("ZPOPMIN k", [b"b", b"2"]),
            ("ZRANGE k 0 -1", [b"c", b"a"]),
        )

    def test_failed_step(self) -> None:
        """A script whose writes are dropped leaves no member and no rank behind."""
        self.assert_replies(("ZADD k 1 a 2 b", 2), ("ZRANK k b", 1))
        script = "redis.call('zadd', 'k', 0, 'c') redis.call('get', ('k'):rep(5000))"
        self.assert_refused(self.ask("EVAL", script, 0), "limit")
        self.assert_replies(("ZRANGE k 0 -1", [b"a", b"b"]), ("ZADD k 0 c", 1))

    def test_many_ranks(self) -> None:
        """A transaction can ask for 100 ranks in a large sorted set."""
        self.ask("ZADD", "k", *[n // 2 for n in range(18_000)])
        self.ask("MULTI")
        for n in range(100):
            self.ask("ZRANK", "k", n)
        self.assertEqual(self.ask("EXEC"), list(range(100)))


class ComparisonTests(RedisCase):
    """The cache changes no reply."""

    def play(self) -> list[str]:
        """Return the replies to random commands at two nodes, through partitions."""
        self.start(2, k=2)
        rng, lines, replies = random.Random(1), [self.connect(0), self.connect(1)], []
        for turn in range(6):
            if turn % 2:
                self.simulation.injector.partition(0b01)
            else:
                self.simulation.injector.heal()
            self.cluster.advance(6)
            for line in rng.choices(lines, k=40):
                line.ask("MULTI")
                for change in rng.choices(CHANGES, k=2):
                    command = change.format(n=rng.randrange(4), m=rng.choice("abcd"))
                    line.ask(*command.split())
                replies.append(str(line.ask("EXEC")))
                replies.append(str(line.ask("ZRANGE", "k", "(0", 2, "BYSCORE")))
        return replies

    def test_same_without_cache(self) -> None:
        """Nodes whose cache has no room give the same replies."""
        cached = self.play()
        self.patch(decoded, "DECODED_BYTES_MAX", 0)
        self.assertEqual(self.play(), cached)
