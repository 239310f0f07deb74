"""arq, which keeps its jobs in a sorted set, and claims each with a lock."""

import asyncio

from arq import Worker, create_pool
from arq.connections import RedisSettings
from common import URL, main, note

settings = RedisSettings.from_dsn(URL)


async def _job(context, name):
    await asyncio.to_thread(note, name)


async def _work():
    await Worker([_job], redis_settings=settings).async_run()


with asyncio.Runner() as runner:
    pool = runner.run(create_pool(settings))
    main(
        lambda: runner.run(_work()),
        lambda name, s: runner.run(pool.enqueue_job("_job", name, _defer_by=s)),
    )
