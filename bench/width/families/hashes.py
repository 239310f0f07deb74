"""One large hash, the TTLs of its fields, and many small hashes."""

from __future__ import annotations

from collections.abc import Iterator

from ..jobs import (
    BATCH,
    VALUE,
    Job,
    batches,
    piped,
    scans,
    scatter,
    scattered,
    singly,
    unordered,
)


def jobs(n: int, calls: int) -> Iterator[Job]:
    """Use a hash of ``n`` fields, then ``n / 4`` hashes of eight."""
    work = singly(batches("HSET h", n, lambda i: (f"f{i}", VALUE)))
    yield Job("hset_new", "HSET of new fields in batches", n, work)
    old = batches("HSET h", 2 * calls, lambda i: (f"f{scatter(i, n)}", VALUE.upper()))
    yield Job("hset_old", "HSET of old fields in batches", 2 * calls, singly(old))
    work = piped(("HSET", "h", f"f{i}", VALUE) for i in scattered(2 * calls, n))
    yield Job("hset", "HSET, piped", 2 * calls, work)
    work = piped(("HGET", "h", f"f{i}") for i in scattered(10 * calls, n))
    yield Job("hget", "HGET, piped", 10 * calls, work)
    yield Job(
        "hgetall", "HGETALL", 6 * n, singly([("HGETALL", "h")] * 6), same=unordered
    )
    yield Job("hscan", "HSCAN", 8 * n, scans("HSCAN h", 8))

    head = f"HSETEX h EX 9999 FIELDS {min(calls, BATCH)}"
    timed = batches(head, calls, lambda i: (f"f{scatter(i, n)}", VALUE))
    yield Job("hsetex", "HSETEX in batches", calls, singly(timed), in_redis=False)
    work = piped(
        ("HEXPIRE", "h", 9999, "FIELDS", 1, f"f{i}") for i in scattered(calls, n)
    )
    yield Job("hexpire", "HEXPIRE, piped", calls, work, in_redis=False)
    yield Job("del", "DEL of a hash", n, singly([("DEL", "h")]))

    fields = [word for i in range(8) for word in (f"field{i}", VALUE[:20])]
    small = [f"o{i}" for i in range(n // 4)]
    work = piped(("HSET", key, *fields) for key in small)
    yield Job("hset_small", "HSET of small hashes, piped", len(small), work)
    work = piped(("HGETALL", key) for key in small)
    what = "HGETALL of small hashes, piped"
    yield Job("hgetall_small", what, len(small), work, same=unordered)
