"""Long lists."""

from __future__ import annotations

from collections.abc import Iterator

from ...wire import Command
from ..jobs import (
    VALUE,
    Job,
    batches,
    piped,
    scatter,
    scattered,
    singly,
)

DELETED = 4


def jobs(n: int, calls: int) -> Iterator[Job]:
    """Use lists of ``n`` elements."""

    def element(index: int) -> str:
        return f"{scatter(index, n):0100}"

    def filled(key: str) -> list[Command]:
        return batches(f"RPUSH {key}", n, lambda i: [element(i)])

    keys = [f"l{number or ''}" for number in range(DELETED)]
    work = singly(command for key in keys for command in filled(key))
    yield Job("rpush", "RPUSH in batches", DELETED * n, work)
    yield Job("lrange", "LRANGE of all", 10 * n, singly([("LRANGE", "l", 0, -1)] * 10))
    indexes = piped(("LINDEX", "l", i) for i in scattered(2 * calls, n))
    yield Job("lindex", "LINDEX, piped", 2 * calls, indexes)
    yield Job("sort", "SORT", 5 * n, singly([("SORT", "l", "LIMIT", 0, 10)] * 5))
    insert = "LINSERT", "l", "AFTER", element(n // 2), "x"
    work = singly([insert, ("LREM", "l", 1, "x")] * 10)
    yield Job("linsert", "LINSERT and LREM in the middle", 20, work)
    yield Job("lindex_after", "LINDEX after LINSERT, piped", 2 * calls, indexes)
    work = piped([("LPUSH", "l", VALUE), ("LTRIM", "l", 0, n - 1)] * calls)
    yield Job("ltrim", "LPUSH and LTRIM, piped", 2 * calls, work)
    yield Job("lpop", "LPOP, piped", calls, piped([("LPOP", "l")] * calls))
    yield Job("del", "DEL of a list", DELETED * n, singly(("DEL", key) for key in keys))
