"""Prints how many empty jobs per second Celery runs; arguments: HOST:PORT JOBS."""

from __future__ import annotations

import multiprocessing
import sys
import time
from importlib import import_module

JOB_S = 60.0


def main(address: str, jobs: int) -> None:
    """Queue jobs while a worker in a second process runs them."""
    # Celery has no type annotations.
    app = import_module("celery").Celery(broker=f"redis://{address}")
    context = multiprocessing.get_context("fork")
    done = context.Semaphore(0)

    def job() -> None:
        done.release()

    task = app.task(job)

    def run(count: int) -> float:
        began = time.monotonic()
        for _ in range(count):
            task.delay()
        if not all(done.acquire(timeout=JOB_S) for _ in range(count)):
            sys.exit(f"no job has run for {JOB_S:g} s")
        return count / (time.monotonic() - began)

    arguments = ["--quiet", "worker", "--pool=solo", "--without-mingle"]
    worker = context.Process(target=app.worker_main, args=[arguments])
    worker.start()
    try:
        run(1)  # Waits for the worker's start.
        print(run(jobs))
    finally:
        worker.kill()


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
