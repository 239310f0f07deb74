"""Celery's workers keep all scheduled jobs in a hash and a sorted set."""

import atexit
import json
import os
import subprocess
import sys
from functools import partial
from pathlib import Path

from celery import Celery
from common import SIZE, URL, count_down, patiently, primary
from redis import Redis

WORKERS, BULK, LATER_S = 2, 20_000, 12 * 3600
LIVE = SIZE // 25
"""So many jobs go through real workers; every fifth of them is due at once."""
RAN = Path("ran")
BROKER = URL.partition("?")[0]
app = Celery(broker=BROKER)
# Celery hands out a scheduled job again after this time.
app.conf.broker_transport_options = {"visibility_timeout": 2 * LATER_S}
# Else a worker pauses for a second or two after every fourth scheduled job.
app.conf.worker_prefetch_multiplier = 0
redis = Redis.from_url(URL)
due = set(range(5, LIVE, 5))


@app.task
def _note(number):
    with RAN.open("a") as log:
        print(number, file=log)


def _schedule(number):
    delay_s = 1 if number in due else LATER_S
    _note.apply_async([number], task_id=str(number), countdown=delay_s)


def _hold_copies(numbers):
    """Store copies of a job that a worker holds, which saves minutes."""
    [(tag, model)] = redis.hgetall("unacked").items()
    held, score = json.loads(model), redis.zscore("unacked_index", tag)
    copies = {}
    for number in numbers:
        held[0]["headers"]["id"] = held[0]["properties"]["delivery_tag"] = str(number)
        copies[number] = json.dumps(held)
    unhurried = Redis.from_url(BROKER, socket_timeout=None)
    for at in range(0, len(numbers), BULK):
        some = {number: copies[number] for number in numbers[at : at + BULK]}
        patiently(partial(unhurried.hset, "unacked", mapping=some))
        patiently(unhurried.zadd, "unacked_index", dict.fromkeys(some, score))


def _count_wrong():
    held = dict(redis.hscan_iter("unacked", count=500))
    indexed = dict(redis.zscan_iter("unacked_index", count=500))
    jobs = [json.loads(held[tag])[0] for tag in held.keys() & indexed.keys()]
    return len(
        (set(range(1, SIZE + 1)) - due) ^ {int(job["headers"]["id"]) for job in jobs}
    )


if sys.argv[1:]:
    app.worker_main(["--quiet", "worker", "--pool=solo", f"--hostname={os.getpid()}"])
    sys.exit()
RAN.touch()
for _ in range(WORKERS):
    atexit.register(subprocess.Popen([sys.executable, __file__, "work"]).kill)
_schedule(1)
count_down(lambda: 1 - redis.hlen("unacked"))
_hold_copies(range(LIVE, SIZE + 1))
for number in range(2, LIVE):
    patiently(_schedule, number)
    if number == LIVE // 3:
        primary("kill")
    if number == LIVE * 2 // 3:
        primary("restart")
count_down(lambda: redis.llen("celery"))
count_down(lambda: len(due - set(map(int, RAN.read_text().split()))))
count_down(_count_wrong)
