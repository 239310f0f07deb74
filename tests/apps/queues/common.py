"""
What the programs share.

``tests/apps/queue_clients.py`` says how those named ``*-jobs`` run, and
``tests/apps/test_applications.py`` how the others do.
"""

import os
import sys
import time

URL = f"redis://{os.environ['REDIS']}"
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


def main(work, put):
    """Run the worker, or call ``put(name, delay_s)`` for each line of the input."""
    if sys.argv[1] == "work":
        work()
        return
    for line in sys.stdin:
        name, delay_s = line.split()
        put(name, int(delay_s))
