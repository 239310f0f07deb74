"""RQ and BullMQ clear queues too long for one step, and leave what Redis leaves."""

import asyncio
import os

import bullmq
import rq
from common import SIZE, URL
from redis import Redis

BULK = 20


def _contents(redis):
    """Return all keys, with the jobs of each queue."""
    ranges = {b"list": redis.lrange, b"zset": redis.zrange}
    found = {key: ranges.get(redis.type(key)) for key in redis.scan_iter(count=1000)}
    return {key: read and read(key, 0, -1) for key, read in found.items()}


def _empty(redis):
    queue = rq.Queue(connection=redis)
    rq.Queue("other", connection=redis).enqueue("os.getpid", job_id="stays")
    for _ in range(0, SIZE, BULK):
        queue.enqueue_many([queue.prepare_data("os.getpid") for _ in range(BULK)])
    return queue.empty()


async def _drain(url):
    options = {"connection": url}
    queue, flows = bullmq.Queue("jobs", options), bullmq.FlowProducer(url)
    # The parent is in another queue, and waits there once its children are gone.
    parent = {"name": "sum", "queueName": "sums", "opts": {"jobId": "sum"}}
    child = {"name": "note", "queueName": "jobs", "data": 0}
    await flows.add(parent | {"data": 0, "children": [{**child}, {**child}]})
    kinds = {}, {}, {"priority": 1}, {"delay": 86_400_000}
    for _ in range(0, SIZE, BULK):
        await queue.addBulk(
            [{"name": "note", "data": n, "opts": {**kinds[n % 4]}} for n in range(BULK)]
        )
    await queue.drain(True)
    await queue.close()
    await flows.close()


def _run(url):
    redis = Redis.from_url(url)
    count = _empty(redis)
    asyncio.run(_drain(url))
    return count, _contents(redis)


expected = _run(f"redis://{os.environ['ORACLE']}")
assert expected[0] == SIZE and expected[1][b"bull:sums:wait"] == [b"sum"], expected
found = _run(URL.replace("socket_timeout=30", "socket_timeout=900"))
assert found == expected, (found, expected)
