"""FastStream with a consumer group; it has no delays."""

import asyncio
from contextlib import suppress
from uuid import uuid4

from common import PATIENT_URL as URL
from common import main, note
from faststream import FastStream
from faststream.redis import RedisBroker, StreamSub
from redis import ResponseError

broker = RedisBroker(URL)


async def _job(name: str):
    await asyncio.to_thread(note, name)


async def _work():
    # The second subscriber claims the messages of dead workers.
    for options in {}, {"min_idle_time": 30_000, "polling_interval": 2000}:
        stream = StreamSub("events", group="workers", consumer=str(uuid4()), **options)
        broker.subscriber(stream=stream)(_job)
    await FastStream(broker).run()


async def _connect():
    # A group that a worker creates begins after the messages so far.
    redis = await broker.connect()
    if not await redis.exists("events"):
        with suppress(ResponseError):
            await redis.xgroup_create("events", "workers", mkstream=True)


with asyncio.Runner() as runner:
    runner.run(_connect())
    main(
        lambda: runner.run(_work()),
        lambda name, _: runner.run(broker.publish(name, stream="events")),
    )
