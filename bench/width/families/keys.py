"""Commands on keys of any type: listing, expiry, deleting and renaming."""

from __future__ import annotations

import time
from collections.abc import Iterator

from ..jobs import (
    VALUE,
    Job,
    Work,
    batches,
    piped,
    scans,
    scattered,
    singly,
    strings,
    unordered,
    untimed,
)
from ..stores import Store

LIFE_MS = 1000


def jobs(n: int, calls: int) -> Iterator[Job]:
    """Use ``n`` strings, then a list and a set of ``n / 2`` items."""
    fill = untimed(strings("k", n))
    yield fill
    yield Job("scan", "SCAN", 5 * n, scans("SCAN", 5))
    yield Job("keys", "KEYS", 8 * n, singly([("KEYS", "*7")] * 8), same=unordered)
    names = "EXISTS", "TTL", "TYPE"
    work = piped((name, f"k{i}") for i in scattered(6 * calls, n) for name in names)
    yield Job("exists", "EXISTS, TTL and TYPE, piped", 18 * calls, work)
    yield Job("dbsize", "DBSIZE", 3 * calls, singly([("DBSIZE",)] * 3 * calls))
    work = piped(("EXPIRE", f"k{i}", 9999) for i in range(n // 4))
    yield Job("expire", "EXPIRE, piped", n // 4, work)
    yield Job(
        "del", "DEL in batches", n, singly(batches("DEL", n, lambda i: [f"k{i}"]))
    )

    yield fill
    yield Job("flushdb", "FLUSHDB", n, singly([("FLUSHDB",)]), until_reply=True)
    yield untimed([("EXISTS", "k0", f"k{n - 1}"), ("DBSIZE",)])
    yield Job("expiry", "SET PX, piped, and the expiry", n // 2, _expiring(n // 2))

    yield untimed(
        batches("RPUSH l0", n // 2, lambda i: [VALUE])
        + batches("SADD s0", n // 2, lambda i: [f"m{i}"])
    )
    renames = [("RENAME", f"{k}{i}", f"{k}{i + 1}") for i in range(3) for k in "ls"]
    yield Job("rename", "RENAME of a list and a set", 3 * n, singly(renames))
    yield untimed([("EXISTS", "l0", "s0"), ("LLEN", "l3"), ("SCARD", "s3")])


def _expiring(count: int) -> Work:
    write = piped(("SET", f"e{i}", VALUE, "PX", LIFE_MS) for i in range(count))

    def work(store: Store) -> Iterator[object]:
        # Without turns: the longer the writes take, the more expire among them.
        replies = list(write(store))
        time.sleep(LIFE_MS / 1000 + 0.1)
        yield replies, store.line.call("EXISTS", "e0", f"e{count - 1}")

    return work
