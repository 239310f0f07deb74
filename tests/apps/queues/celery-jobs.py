"""Celery, with its broker and its results here."""

import os
import time

from celery import Celery, chord
from common import URL, main, note

app = Celery(broker=URL, backend=URL)
task = app.task(note)


@app.task(name="part")
def _part():
    # Long enough for another worker to take the next part.
    time.sleep(0.3)


def _put(name, delay_s):
    if name.startswith("joined"):
        chord([_part.si(), _part.si()])(task.si(name))
    else:
        task.apply_async([name], countdown=delay_s or None)


main(
    lambda: app.worker_main(["worker", "--concurrency=1", f"--hostname={os.getpid()}"]),
    _put,
)
