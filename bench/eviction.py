"""A node at its cap: the hit rate against that of Redis, and the cost of a SET."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass

from .alternatives import start_redis
from .load import REDIS_SET, Order, key_name
from .pairs import Pairs, alternate
from .processes import Node, Sandbox, installed, start_node
from .report import Row, row, without
from .wire import RedisLine, pipeline

VALUE = "x" * 100
KEY_BYTES = len(key_name(0)) + len(VALUE) + 2
"""What a key counts against the cap: a text is stored with quotes."""
REDIS_KEY_BYTES = 200
TOGETHER = 50
UNIVERSE = 10
"""The Zipf load has this many times as many keys as fit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How many keys fit, and how long to measure."""

    keys: int = 50_000
    turns: int = 5
    seconds: float = 8.0
    """Several passes of compaction, whose time belongs to the evictions."""


QUICK = Plan(keys=4000, turns=1, seconds=3.0)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one durable node under ``allkeys-lru``."""
    what = "hit rate of a Zipf load, less that of Redis"
    if not installed("redis-server"):
        yield without("eviction.hits", what, "redis-server")
        return
    redis = start_redis(sandbox)
    _limit(redis, plan.keys * REDIS_KEY_BYTES)
    # Redis dates reads in whole seconds, so its LRU needs time.
    theirs, keys = _hit_rate(redis, plan, seconds=5 * plan.seconds)
    full = _start(sandbox, keys * KEY_BYTES)
    ours, own_keys = _hit_rate(full, plan, seconds=0)
    yield row(
        "eviction.hits",
        what,
        ours - theirs,
        unit=" points",
        at_least=-5,
        besides=f"{ours:.1f} % with {own_keys} keys against {theirs:.1f} % with {keys}",
        samples={"percent": ours, "redis_percent": theirs},
    )
    roomy = _start(sandbox, 2**40)
    for connections, together in (1, 1), (32, 1), (32, 16):
        orders = {
            place: Order(
                [node],
                REDIS_SET,
                plan.seconds,
                keys=10**9,
                connections=connections,
                together=together,
            )
            for place, node in enumerate((full, roomy))
        }
        outcomes = alternate(orders, plan.turns)
        yield Pairs(outcomes[0], outcomes[1], "below it").cpu(
            f"eviction.set_{connections}_{together}",
            f"a SET at the cap, connections: {connections}, pipelines of {together}",
            at_most=1.5,
        )


def _start(sandbox: Sandbox, cap: int) -> Node:
    settings = {"KVS_EVICTION_POLICY": "allkeys-lru", "KVS_VALUE_BYTES_MAX": "1kb"}
    return start_node(sandbox, settings | {"KVS_DATA_BYTES_MAX": str(cap)})


def _limit(redis: Node, size: int) -> None:
    """Let Redis evict when it has grown by ``size`` bytes."""
    with closing(RedisLine(redis.redis)) as line:
        used = int(line.succeed(pipeline(["MEMORY STATS"]), 7)[-1][1:])
    with closing(RedisLine(redis.redis)) as line:
        limit = f"CONFIG SET maxmemory {used + size} maxmemory-policy allkeys-lru"
        line.succeed(pipeline([limit]), 1)


def _hit_rate(server: Node, plan: Plan, *, seconds: float) -> tuple[float, int]:
    """
    Read keys and write those that are missing, for at least ``seconds``.

    :returns: the percentage of hits in the second half, and the keys at the end.
    """
    ranks = range(1, UNIVERSE * plan.keys)
    drawn = random.Random(0).choices(ranks, [1 / n for n in ranks], k=20 * plan.keys)
    hits: list[bool] = []
    with closing(RedisLine(server.redis)) as line:
        for at in range(0, len(drawn), TOGETHER):
            keys = list(map(key_name, drawn[at : at + TOGETHER]))
            line.send(pipeline(f"GET {key}" for key in keys))
            found = [line.read(1) != [b"$-1"] and bool(line.read(1)) for _ in keys]
            missing = [key for key, hit in zip(keys, found, strict=True) if not hit]
            line.succeed(pipeline(f"SET {k} {VALUE}" for k in missing), len(missing))
            hits += found
            time.sleep(seconds * TOGETHER / len(drawn))
        [size] = line.succeed(pipeline(["DBSIZE"]), 1)
    counted = hits[len(hits) // 2 :]
    return 100 * sum(counted) / len(counted), int(size[1:])
