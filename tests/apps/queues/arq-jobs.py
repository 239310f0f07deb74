"""arq, which keeps its jobs in a sorted set, and claims each with a lock."""

import asyncio

from arq import ArqRedis, Worker
from common import PATIENT_URL as URL
from common import main, note

pool = ArqRedis.from_url(URL)


async def _job(context, name):
    await asyncio.to_thread(note, name)


async def _work():
    # The job of a worker that has exited stays locked 10 s longer; by default 310 s.
    await Worker([_job], redis_pool=pool, job_timeout=20).async_run()


with asyncio.Runner() as runner:
    main(
        lambda: runner.run(_work()),
        lambda name, s: runner.run(pool.enqueue_job("_job", name, _defer_by=s)),
    )
