"""Draws commands for collections, which a node stores whole or in pages."""

from __future__ import annotations

import random
from typing import Any, TypeAlias

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.settings import PageSize
from twisted_kvs.simulation.world.redis_client import RefusedCommand

Command: TypeAlias = list[Any]
WHOLE, TINY = PageSize(items=10**6, size=10**8), PageSize(items=2, summarized=2)
UNORDERED = {"HKEYS", "HVALS", "SMEMBERS", "SUNION", "SINTER", "SDIFF"}
SCRIPT = """
redis.call('ZADD', KEYS[1], ARGV[1], ARGV[2])
local lowest = redis.call('ZPOPMIN', KEYS[1])
return {lowest, redis.call('ZCARD', KEYS[1]), redis.call('ZRANK', KEYS[1], ARGV[2])}
"""


def draw_command(rng: random.Random) -> Command:
    """Return a command whose reply is not random; a few meet the wrong type."""

    def some() -> list[str]:
        return [f"m{n}" for n in rng.sample(range(40), rng.choice([1, 2, 12]))]

    def key(kind: str) -> str:
        return (kind if rng.random() < 0.97 else rng.choice("hsz")) + rng.choice("12")

    def pairs() -> Command:
        return [word for name in some() for word in (rng.randrange(-3, 6), name)]

    h, s, z, name, n = key("h"), key("s"), key("z"), some()[0], rng.randrange(-3, 6)
    ends = sorted([rng.randrange(-25, 25), rng.randrange(-25, 25)])
    scores = rng.choice(["", "("]) + str(n), rng.choice(["", "("]) + str(n + 2)
    any_key = rng.choice([h, s, z])
    # Times that do not depend on when a command runs; the first has passed.
    at, names = rng.choice([1, *range(4 * 10**9, 4 * 10**9 + 5)]), some()
    fields = "FIELDS", len(names), *names
    written = "FIELDS", len(names), *[word for one in names for word in (one, n)]
    return rng.choice(
        [
            *[["HSET", h, *pairs()[::-1]], ["SADD", s, *some()], ["ZADD", z, *pairs()]]
            * 4,
            ["HSETNX", h, name, n],
            ["HINCRBY", h, name, n],
            ["HINCRBYFLOAT", h, name, n / 2],
            ["HDEL", h, *some()],
            ["HMGET", h, *some()],
            ["HEXPIREAT", h, at, *fields],
            ["HPEXPIREAT", h, at * 1000, rng.choice(["NX", "XX", "GT", "LT"]), *fields],
            [rng.choice(["HEXPIRE", "HPEXPIRE"]), h, 0, "XX", *fields],
            [rng.choice(["HEXPIRETIME", "HPEXPIRETIME", "HPERSIST"]), h, *fields],
            [rng.choice(["HTTL", "HPTTL"]), h, *fields],
            ["HGETEX", h, *rng.choice([(), ("PERSIST",), ("EXAT", at)]), *fields],
            ["HSETEX", h, *rng.choice([("KEEPTTL",), ("EXAT", at)]), *written],
            ["HSETEX", h, rng.choice(["FNX", "FXX"]), "EXAT", at, *written],
            [rng.choice(["HGETALL", "HKEYS", "HVALS", "HLEN"]), h],
            ["SREM", s, *some()],
            ["SMOVE", s, key("s"), name],
            ["SMISMEMBER", s, *some()],
            [rng.choice(["SMEMBERS", "SCARD"]), s],
            [rng.choice(["SUNION", "SINTER", "SDIFF"]), s, key("s")],
            [rng.choice(["SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE"]), s, "s1", "s2"],
            ["SORT", rng.choice([s, z]), "ALPHA"],
            ["ZADD", z, rng.choice(["GT", "LT", "NX", "XX"]), "CH", *pairs()],
            ["ZINCRBY", z, n, name],
            ["ZREM", z, *some()],
            [rng.choice(["ZRANK", "ZREVRANK", "ZSCORE"]), z, name],
            [rng.choice(["ZRANGE", "ZREVRANGE"]), z, *ends, "WITHSCORES"],
            ["ZRANGEBYSCORE", z, *scores, "LIMIT", 1, rng.choice([-1, 3])],
            ["ZREVRANGEBYSCORE", z, "inf", scores[0]],
            ["ZRANGEBYLEX", z, "[" + name, "+"],
            [rng.choice(["ZCOUNT", "ZREMRANGEBYSCORE"]), z, *scores],
            ["ZREMRANGEBYRANK", z, *ends],
            [rng.choice(["ZPOPMIN", "ZPOPMAX"]), z, rng.choice([1, 30])],
            ["ZRANGESTORE", key("z"), z, *ends],
            [rng.choice(["ZUNIONSTORE", "ZINTERSTORE", "ZDIFFSTORE"]), z, 2, "z1", s],
            ["EVAL", SCRIPT, 1, z, n, name],
            [rng.choice(["EXISTS", "TYPE", "DEL", "PERSIST"]), any_key],
            ["EXPIRE", any_key, 1000, "NX"],
            ["OBJECT", "ENCODING", any_key],
            [rng.choice(["RENAME", "COPY"]), any_key, key(any_key[0])],
        ]
    )


def comparable(command: Command, reply: Any) -> object:
    """Return a reply without the order that Redis leaves open."""
    if isinstance(reply, RefusedCommand):
        return str(reply)
    if command[0] == "HGETALL":
        return dict(zip(reply[::2], reply[1::2], strict=True))
    if command[0] in {"HTTL", "HPTTL"}:
        return [min(left, 1) for left in reply]
    return sorted(reply) if command[0] in UNORDERED else reply


class PagesCase(RedisCase):
    """One client of the first node."""

    def begin(self, size: PageSize = TINY, nodes: int = 1) -> None:
        """Start a cluster with pages of this size."""
        self.start(nodes, k=nodes, page_size=size)
        self.cluster.advance(1)
        self.line = self.connect()

    def ask(self, *words: Any) -> Any:
        """Return the reply to a command, which may wait for a summary."""
        return self.line.ask(*words, limit_s=30)

    def rows(self) -> int:
        """Return the number of pages in a node's store."""
        storage = self.node(0).storage
        # The list may name rows whose removal is still in the write buffer.
        return sum(
            k < "\x12" and bool(storage.versions(k))
            for k in storage.keys("\x11", 10**6)
        )
