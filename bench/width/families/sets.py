"""Large sets."""

from __future__ import annotations

from collections.abc import Iterator

from ..jobs import (
    Job,
    batches,
    piped,
    scattered,
    singly,
    unordered,
)


def jobs(n: int, calls: int) -> Iterator[Job]:
    """Use two sets of ``n`` members, which share half of them."""
    added = batches("SADD a", n, lambda i: [f"m{i}"])
    added += batches("SADD b", n, lambda i: [f"m{2 * i}"])
    yield Job("sadd", "SADD in batches", 2 * n, singly(added))
    work = piped(("SISMEMBER", "b", f"m{i}") for i in scattered(10 * calls, n))
    yield Job("sismember", "SISMEMBER, piped", 10 * calls, work)
    work = singly([("SMEMBERS", "a")] * 10)
    yield Job("smembers", "SMEMBERS", 10 * n, work, same=unordered)
    work = singly([("SINTER", "a", "b")] * 6)
    yield Job("sinter", "SINTER", 12 * n, work, same=unordered)
    yield Job(
        "srandmember",
        "SRANDMEMBER and SCARD, piped",
        4 * calls,
        piped([("SRANDMEMBER", "a"), ("SCARD", "a")] * 2 * calls),
        same=lambda replies: replies[1::2],
    )
    work = singly(("SUNIONSTORE", f"c{i}", "a", "b") for i in range(3))
    yield Job("sunionstore", "SUNIONSTORE", 6 * n, work)
    work = singly(batches("SREM a", n, lambda i: [f"m{i}"]))
    yield Job("srem", "SREM in batches", n, work)
