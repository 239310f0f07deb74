"""Docket (pydocket), on which Prefect's server rests."""

import asyncio
from datetime import UTC, datetime, timedelta

from common import PATIENT_URL as URL
from common import main, note, repeating
from docket import Docket, Worker


async def job(name):
    """Be the task, which Docket finds by this function's name."""
    await asyncio.to_thread(note, name)


async def _work():
    async with Docket(url=URL) as docket:
        docket.register(job)
        # By default the task of a dead worker waits five minutes.
        async with Worker(docket, redelivery_timeout=timedelta(seconds=30)) as worker:
            await worker.run_forever()


async def _put(name, delay_s):
    async with Docket(url=URL) as docket:
        await docket.add(job, datetime.now(UTC) + timedelta(seconds=delay_s))(name)


main(lambda: asyncio.run(_work()), repeating(lambda *order: asyncio.run(_put(*order))))
