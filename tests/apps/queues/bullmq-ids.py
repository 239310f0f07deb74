"""BullMQ counts its job ids, so a partition loses jobs unless each has a ``jobId``."""

import asyncio
from uuid import uuid4

from bullmq import Queue, Worker
from common import OTHER_URL, PATIENCE_S, URL, network

JOBS = 3


async def _add(url, name, job):
    queue = Queue(name, {"connection": url})
    await queue.add(job, {}, {"jobId": str(uuid4())} if name == "own" else {})
    await queue.close()


async def _run_all(name):
    ran = asyncio.Queue()
    await _add(URL, name, "last")
    worker = Worker(name, lambda job, _: ran.put(job.name), {"connection": URL})
    jobs = []
    while (job := await asyncio.wait_for(ran.get(), PATIENCE_S)) != "last":
        jobs.append(job)
    await worker.close(force=True)
    return jobs


async def _main():
    network("cut")
    for name in "counted", "own":
        for url in [URL, OTHER_URL] * JOBS:
            await _add(url, name, str(uuid4()))
    network("heal")
    counted, own = await _run_all("counted"), await _run_all("own")
    assert len(set(counted)) == JOBS, counted
    assert len(set(own)) == len(own) == 2 * JOBS, own


asyncio.run(_main())
