"""
The client of ``waiting``: ``python -m bench.waiting_client LOAD HOST:PORT``.

For each number that it reads, it runs so many commands, jobs or pages, and prints their
rate.  The libraries are imported by name, because each load needs only its own.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import sys
import time
from collections.abc import Callable
from importlib import import_module
from itertools import cycle

from .wire import Address, RedisLine, pipeline

JOB_S = 60.0
KEYS, VALUE = 500, "v" * 100
Call = Callable[[], object]


def _set(address: str) -> Call:
    host, port = address.split(":")
    line, keys = RedisLine(Address(host, int(port))), cycle(range(KEYS))
    return lambda: line.succeed(pipeline([f"SET k{next(keys)} {VALUE}"]), 1)


def _celery(address: str, on_job: Call) -> Call:
    def job() -> None:
        on_job()

    app = import_module("celery").Celery(broker=f"redis://{address}")
    add: Call = app.task(job).delay
    options = "--pool=solo", "--without-mingle", "--without-gossip"
    _start_worker(lambda: app.worker_main(["--quiet", "worker", *options]))
    return add


def _bullmq(address: str, on_job: Call) -> Call:
    # With redis-py's 5 s, a worker times out between rounds, and pauses for seconds.
    options = {"connection": f"redis://{address}?socket_timeout=30"}
    bullmq = import_module("bullmq")

    async def job(*_: object) -> None:
        on_job()

    async def work() -> None:
        _worker = bullmq.Worker("q", job, options)
        await asyncio.Future()

    _start_worker(lambda: asyncio.run(work()))
    run, queue = asyncio.new_event_loop().run_until_complete, bullmq.Queue("q", options)
    return lambda: run(queue.add("job", {}, {"removeOnComplete": True}))


def _start_worker(work: Call) -> None:
    def run() -> None:
        os.dup2(2, 1)  # Standard output is for the rates.
        work()

    multiprocessing.get_context("fork").Process(target=run, daemon=True).start()


def main(load: str, address: str) -> None:
    """Run the load; a job counts when the worker in a second process has run it."""
    done = multiprocessing.get_context("fork").Semaphore(0)
    queues = {"celery": _celery, "bullmq": _bullmq}
    if load in queues:
        step = queues[load](address, done.release)
    elif load == "django":
        step = import_module("bench.django_site").log_in(address)
    else:
        step = _set(address)
    for count in map(int, sys.stdin):
        began = time.monotonic()
        for _ in range(count):
            step()
        if load in queues and not all(done.acquire(True, JOB_S) for _ in range(count)):
            sys.exit(f"no job has run for {JOB_S:g} s")
        print(count / (time.monotonic() - began), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
