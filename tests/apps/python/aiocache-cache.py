"""aiocache: counting, locking and clearing."""

import asyncio

from aiocache import Cache
from aiocache.lock import RedLock
from common import MANY, URL


async def _main():
    cache = Cache.from_url(URL)
    cache.namespace, cache.timeout = "shop", None
    counts = await asyncio.gather(*(cache.increment("hits") for _ in range(20)))
    assert sorted(counts) == list(range(1, 21)), counts

    async with RedLock(cache, "report", lease=600):
        assert await cache.exists("report-lock")
    assert not await cache.exists("report-lock")

    keys = [f"row:{n}" for n in range(MANY)]
    for at in range(0, MANY, 100):
        await cache.multi_set([(key, 1) for key in keys[at : at + 100]], ttl=600)
    assert await cache.multi_get(keys) == [1] * MANY
    await cache.clear(namespace="shop")
    assert await cache.multi_get(keys) == [None] * MANY
    await cache.close()


asyncio.run(_main())
