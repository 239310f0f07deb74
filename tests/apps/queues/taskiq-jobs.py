"""Taskiq with the stream broker of taskiq-redis; it has no delays of its own."""

import asyncio

from common import PATIENT_URL as URL
from common import main, note
from taskiq.api import run_receiver_task
from taskiq_redis import RedisStreamBroker

# By default the task of a dead worker waits ten minutes.
broker = RedisStreamBroker(URL, idle_timeout=30_000)


@broker.task(task_name="job")
async def _job(name):
    await asyncio.to_thread(note, name)


with asyncio.Runner() as runner:
    runner.run(broker.startup())
    main(
        lambda: runner.run(run_receiver_task(broker)),
        lambda name, _: runner.run(_job.kiq(name)),
    )
