"""With its default options, BullMQ keeps all completed jobs in a sorted set."""

import asyncio

from bullmq import Queue, Worker
from common import BUSY, SIZE, URL, count_down, patiently, primary
from redis import Redis

WORKERS, BULK = 8, 25
OPTIONS = {"connection": URL}
names, ran = [f"job{number}" for number in range(SIZE)], set()
redis, runner = Redis.from_url(URL), asyncio.Runner()
queue = Queue("jobs", OPTIONS)


async def _note(job, _):
    ran.add(job.data)


def _add(some):
    runner.run(queue.addBulk([{"name": "note", "data": name} for name in some]))


def _unfinished():
    return redis.llen("bull:jobs:wait") + redis.llen("bull:jobs:active")


def _fail_over():
    count_down(_unfinished, SIZE * 3 // 5)
    primary("kill")
    count_down(_unfinished, SIZE // 20)
    primary("restart")
    count_down(_unfinished)
    count_down(lambda: len(set(names) - ran))


async def _work():
    workers = [Worker("jobs", _note, OPTIONS) for _ in range(WORKERS)]
    await asyncio.to_thread(_fail_over)
    # A job that ends just as the primary fails may get UNKNOWN, and count as failed.
    reasons = [job.failedReason for job in await queue.getFailed()]
    print(f"listed as failed: {reasons}")
    assert all(map(BUSY.search, reasons)) and len(reasons) <= WORKERS + SIZE // 1000
    assert await queue.getCompletedCount() >= SIZE - len(reasons)
    for one in workers:
        await one.close(force=True)
    await queue.close()


for at in range(0, SIZE, BULK):
    patiently(_add, names[at : at + BULK])
runner.run(_work())
