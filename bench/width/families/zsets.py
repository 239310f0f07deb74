"""Large sorted sets, and places."""

from __future__ import annotations

from collections.abc import Iterator

from ..jobs import (
    Job,
    batches,
    lengths,
    piped,
    scans,
    scatter,
    scattered,
    singly,
)


def jobs(n: int, calls: int) -> Iterator[Job]:
    """Use sorted sets of ``n`` members."""
    work = singly(batches("ZADD z", n, lambda i: (scatter(i, n), f"m{i}")))
    yield Job("zadd", "ZADD in batches", n, work)
    work = piped(("ZINCRBY", "z", 1, f"m{i}") for i in scattered(calls, n))
    yield Job("zincrby", "ZINCRBY, piped", calls, work)
    rounds = [
        (("ZRANK", "z", f"m{i}"), ("ZRANGE", "z", i, i + 9, "WITHSCORES"))
        for i in scattered(3 * calls, n)
    ]
    work = piped(command for two in rounds for command in two)
    yield Job("zrank", "ZRANK and ZRANGE of ten, piped", 6 * calls, work)
    work = singly([("ZRANGE", "z", 0, -1, "WITHSCORES")] * 10)
    yield Job("zrange", "ZRANGE of all", 10 * n, work)
    yield Job("zscan", "ZSCAN", 5 * n, scans("ZSCAN z", 5))
    work = singly(("ZUNIONSTORE", f"u{i}", 2, "z", "z") for i in range(3))
    yield Job("zunionstore", "ZUNIONSTORE", 6 * n, work)
    yield Job("zpopmin", "ZPOPMIN, piped", calls, piped([("ZPOPMIN", "u0")] * calls))
    work = singly([("ZREMRANGEBYSCORE", "z", 0, n // 2)])
    yield Job("zremrange", "ZREMRANGEBYSCORE of half", n // 2, work)

    places = batches("GEOADD g", n, lambda i: (i % 97 / 9, i * 40 / n, f"p{i}"))
    yield Job("geoadd", "GEOADD in batches", n, singly(places))
    nearest = "BYRADIUS", 4000 / n**0.5, "km", "ASC", "COUNT", 10
    work = piped(
        ("GEOSEARCH", "g", "FROMMEMBER", f"p{i}", *nearest) for i in scattered(calls, n)
    )
    # Places at the same distance come in any order.
    yield Job("geosearch", "GEOSEARCH of ten, piped", calls, work, same=lengths)
