"""streaq, which keeps its jobs in streams and calls Lua functions."""

import asyncio
import logging

from common import URL, main, note
from streaq import Worker

logging.basicConfig(format="%(asctime)s %(message)s")  # It says why it drops a job.
worker = Worker(redis_url=URL, idle_timeout=30)
job = worker.task(name="job")(note)


async def _put(name, delay_s):
    async with worker:
        await job.enqueue(name).start(delay=delay_s or None)


main(worker.run_sync, lambda *order: asyncio.run(_put(*order)))
