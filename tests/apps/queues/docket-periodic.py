"""A periodic task of pydocket goes on after a partition, whatever its prefix is."""

import asyncio
from collections import Counter
from contextlib import suppress
from datetime import timedelta

from common import OTHER_URL, PATIENCE_S, URL, network
from docket import Docket, Perpetual, Worker
from redis import RedisError

NAMES = "docket", "billing"
EVERY = Perpetual(every=timedelta(seconds=0.3))
CUT_S = 12
runs = Counter()


async def tick(name, perpetual=EVERY):
    """Be the task."""
    runs[name] += 1


async def _work(name, url):
    """Run a worker under a supervisor: it exits when its side has no majority."""
    while True:
        with suppress(RedisError, ExceptionGroup):
            async with Docket(name, url=f"{url}?socket_timeout=90") as docket:
                docket.register(tick)
                timeout = timedelta(seconds=5)
                async with Worker(docket, redelivery_timeout=timeout) as worker:
                    await worker.run_forever()
        await asyncio.sleep(1)


async def _run_often():
    before = runs.copy()
    async with asyncio.timeout(PATIENCE_S):
        while any(runs[name] < before[name] + 10 for name in NAMES):
            await asyncio.sleep(0.2)


async def _main():
    for name in NAMES:
        async with Docket(name, url=URL) as docket:
            await docket.add(tick, key="tick")(name)
    workers = [
        asyncio.create_task(_work(name, url))
        for name in NAMES
        for url in (URL, OTHER_URL)
    ]
    await _run_often()
    await asyncio.to_thread(network, "cut")
    await asyncio.sleep(CUT_S)
    await asyncio.to_thread(network, "heal")
    await asyncio.sleep(2)
    await _run_often()
    for worker in workers:
        worker.cancel()
    await asyncio.wait(workers)


asyncio.run(_main())
