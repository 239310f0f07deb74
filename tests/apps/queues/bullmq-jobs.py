"""BullMQ, with the ids that it counts itself."""

import asyncio
import sys

from bullmq import Queue, Worker
from common import PATIENT_URL as URL
from common import main, note, repeating

OPTIONS = {"connection": URL}
queue = Queue("jobs", OPTIONS)


async def _job(job, _):
    await asyncio.to_thread(note, job.data)


async def _work():
    worker = Worker("jobs", _job, OPTIONS | {"autorun": False})
    worker.on("error", lambda error, *_: print(error, file=sys.stderr))
    await worker.run()


def _put(name, delay_s):
    runner.run(queue.add("note", name, {"delay": 1000 * delay_s}))


with asyncio.Runner() as runner:
    main(lambda: runner.run(_work()), repeating(_put))
