"""Lets BullMQ add jobs to a new queue at once; arguments: HOST:PORT JOBS."""

from __future__ import annotations

import asyncio
import sys
from importlib import import_module
from uuid import uuid4


async def main(address: str, jobs: int) -> None:
    """Add the jobs in one transaction, with a script for each."""
    # Only this measurement needs BullMQ.
    options = {"connection": f"redis://{address}"}
    queue = import_module("bullmq").Queue(uuid4().hex, options)
    await queue.addBulk([{"name": "job", "data": {"n": n}} for n in range(jobs)])
    await queue.close()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
