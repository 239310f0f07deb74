"""Reads the keys of a real Redis or of a node, so that tests can compare them."""

from __future__ import annotations

import os
from functools import partial
from typing import Any

from .redis_servers import REPLY_S

PROGRAM = os.environ.get("KVS_REDIS_SERVER", "redis-server")
DATABASES = (0, 1, 15)


def connect(host: str, port: int, db: int = 0, **more: Any) -> Any:
    """Return a client of either store."""
    import redis  # The README's test command does without it.

    return redis.Redis(host, port, db, socket_timeout=REPLY_S, **more)


def content(host: str, port: int) -> dict[object, object]:
    """Return type, value and about the time to live of every key."""
    found: dict[object, object] = {}
    for db in DATABASES:
        with connect(host, port, db) as client:
            read = {
                b"string": client.get,
                b"hash": client.hgetall,
                b"set": client.smembers,
                b"list": partial(client.lrange, start=0, end=-1),
                b"stream": client.xrange,
                b"zset": lambda key, of=client: of.zrange(key, 0, -1, withscores=True),
            }
            for key in client.scan_iter(count=1000):
                kind, ttl_s = client.type(key), client.ttl(key)
                found[db, key] = kind, read[kind](key), ttl_s > 0 and ttl_s // 1000
    return found


def groups(host: str, port: int, key: str) -> list[object]:
    """Return each group of a stream, with its consumers and pending entries."""
    found: list[object] = []
    with connect(host, port) as client:
        for group in client.xinfo_groups(key):
            name = group["name"]
            found += name, group["last-delivered-id"]
            found += [one["name"] for one in client.xinfo_consumers(key, name)]
            for one in client.xpending_range(key, name, "-", "+", 9999):
                found.append(
                    one | {"time_since_delivered": one["time_since_delivered"] // 10**6}
                )
    return found
