"""A long stream with a consumer group."""

from __future__ import annotations

from collections.abc import Iterator

from ..jobs import (
    VALUE,
    Job,
    batches,
    piped,
    singly,
)

READ = 100


def jobs(n: int, calls: int) -> Iterator[Job]:
    """Use a stream of ``n / 2`` entries."""
    entries = n // 2
    added = [("XADD", "s", f"{i + 1}-0", "f", VALUE) for i in range(entries)]
    work = piped([*added, ("XGROUP", "CREATE", "s", "g", 0)])
    yield Job("xadd", "XADD, piped", entries, work)
    work = singly([("XRANGE", "s", "-", "+")] * 5)
    yield Job("xrange", "XRANGE of all", 5 * entries, work)
    read = "XREADGROUP", "GROUP", "g", "c", "COUNT", READ, "STREAMS", "s", ">"
    work = singly([read] * (entries // READ))
    yield Job("xreadgroup", "XREADGROUP in batches", entries, work)
    work = singly([("XPENDING", "s", "g"), ("XLEN", "s")] * (calls // 10))
    yield Job("xpending", "XPENDING and XLEN", calls // 10 * 2, work)
    work = singly(batches("XACK s g", entries, lambda i: [f"{i + 1}-0"], READ))
    yield Job("xack", "XACK in batches", entries, work)
    yield Job("xtrim", "XTRIM", entries, singly([("XTRIM", "s", "MAXLEN", 10)]))
