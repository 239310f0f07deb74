"""BullMQ counts its job ids.  A partition loses no job, whatever its prefix is."""

import asyncio
from uuid import uuid4

from bullmq import Queue, Worker
from common import OTHER_URL, PATIENCE_S, URL, network

JOBS = 3
PREFIXES = {"default": "bull", "own": "immich_bull", "nested": "{app}:jobs"}


def _options(url, name):
    return {"connection": url, "prefix": PREFIXES[name]}


async def _add(url, name, job):
    queue = Queue(name, _options(url, name))
    await queue.add(job, {})
    await queue.close()


async def _run_all(name):
    ran = asyncio.Queue()
    await _add(URL, name, "last")
    worker = Worker(name, lambda job, _: ran.put(job.name), _options(URL, name))
    jobs = []
    while (job := await asyncio.wait_for(ran.get(), PATIENCE_S)) != "last":
        jobs.append(job)
    await worker.close(force=True)
    return jobs


async def _main():
    network("cut")
    for name in PREFIXES:
        for url in [URL, OTHER_URL] * JOBS:
            await _add(url, name, str(uuid4()))
    network("heal")
    for name in PREFIXES:
        jobs = await _run_all(name)
        assert len(set(jobs)) == len(jobs) == 2 * JOBS, (name, jobs)


asyncio.run(_main())
