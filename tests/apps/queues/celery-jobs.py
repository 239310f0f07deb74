"""Celery, with its broker and its results here."""

import os

from celery import Celery
from common import URL, main, note

app = Celery(broker=URL, backend=URL)
task = app.task(note)
main(
    lambda: app.worker_main(["worker", "--concurrency=1", f"--hostname={os.getpid()}"]),
    lambda name, delay_s: task.apply_async([name], countdown=delay_s or None),
)
