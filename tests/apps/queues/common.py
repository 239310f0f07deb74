"""
What the programs share.

``tests/apps/queue_clients.py`` says how those named ``*-jobs`` run, and
``tests/apps/test_applications.py`` how the others do.
"""

import os
import sys
import time

import redis

URL = f"redis://{os.environ['REDIS']}"
PATIENT_URL = f"{URL}?socket_timeout=30"
"""The 5 s of redis-py 8 are too short for a failover on a busy machine."""
OTHER_URL = f"redis://{os.environ.get('OTHER')}"
PATIENCE_S = 60


def network(order):
    """Let the test "cut" the network between the two nodes, or "heal" it."""
    input(f"{order}\n")


def note(name):
    """Be the job: record that it has run."""
    time.sleep(0.1)
    with open(os.environ["JOBS_LOG"], "a") as log:
        log.write(f"{name}\n")


def repeating(put):
    """Wrap a producer whose script increments, or whose keys may lack a majority."""

    def patiently(*order):
        while True:
            try:
                return put(*order)
            except redis.ResponseError as error:
                if not ("UNKNOWN" in str(error) or "KVS_MAJORITY_KEYS" in str(error)):
                    raise
                print(error, file=sys.stderr)
                time.sleep(1)

    return patiently


def main(work, put):
    """Run the worker, or call ``put(name, delay_s)`` for each line of the input."""
    if sys.argv[1] == "work":
        work()
        return
    for line in sys.stdin:
        name, delay_s = line.split()
        try:
            put(name, int(delay_s))
        except Exception as error:
            # A node that loses the majority closes its connections once.  Taskiq wraps
            # that error in one of its own.
            causes = error, error.__cause__
            if not any(isinstance(one, redis.ConnectionError) for one in causes):
                raise
            print(error, file=sys.stderr)
            put(name, int(delay_s))
