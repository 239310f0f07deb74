"""Strings, counters, bitmaps and HyperLogLogs."""

from __future__ import annotations

from collections.abc import Iterator

from ..jobs import (
    VALUE,
    Job,
    batches,
    piped,
    scattered,
    singly,
    strings,
    untimed,
)


def jobs(n: int, calls: int) -> Iterator[Job]:
    """Use ``n`` keys, and two strings of ``20 * n`` bytes."""
    yield Job("mset", "MSET in batches", n, singly(strings("k", n)))
    reads = batches("MGET", n, lambda i: [f"k{i}"])
    yield Job("mget", "MGET in batches", 2 * n, singly(reads * 2))
    yield Job("get", "GET, piped", n, piped(("GET", f"k{i}") for i in range(n)))
    some = range(n // 4)
    work = piped(("SET", f"k{i}", i) for i in some)
    yield Job("set", "SET of old keys, piped", len(some), work)
    work = piped(("INCR", f"c{i}") for i in some)
    yield Job("incr", "INCR of new keys, piped", len(some), work)

    yield untimed([("SET", "log", "x" * 20 * n), ("SETBIT", "bits", 160 * n, 1)])
    work = singly(
        [("APPEND", "log", VALUE), ("SETRANGE", "log", 9, VALUE)] * (calls // 20)
    )
    yield Job("append", "APPEND and SETRANGE", calls // 20 * 2, work)
    work = piped(("SETBIT", "bits", 160 * i, 1) for i in scattered(2 * calls, n))
    yield Job("setbit", "SETBIT, piped", 2 * calls, work)
    work = piped(("GETBIT", "bits", 160 * i) for i in scattered(5 * calls, n))
    yield Job("getbit", "GETBIT, piped", 5 * calls, work)
    work = piped([("BITCOUNT", "log"), ("BITPOS", "bits", 1, 9)] * (calls // 5), 20)
    yield Job("bitcount", "BITCOUNT and BITPOS", calls // 5 * 2 * n, work)

    work = singly(batches("PFADD hll", 3 * n, lambda i: [i]))
    yield Job("pfadd", "PFADD in batches", 3 * n, work)
    rounds = [(("PFADD", "hll", -i), ("PFCOUNT", "hll")) for i in range(calls)]
    work = piped(command for two in rounds for command in two)
    yield Job("pfcount", "PFADD and PFCOUNT, piped", 2 * calls, work)
