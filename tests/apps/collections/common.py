"""What the programs share; ``tests/apps/test_collections.py`` says how they run."""

import os
import re
import time

from redis import ResponseError

URL = f"redis://{os.environ['REDIS']}?socket_timeout=30"
SIZE = int(os.environ["SIZE"])
PATIENCE_S = 180
"""BullMQ takes up to 90 s to notice a stalled job."""
BUSY = re.compile("TRYAGAIN|UNKNOWN")
"""The errors of a failover, which a stall of a busy machine can cause at any time."""


def patiently(work, *arguments):
    """Repeat something that may be done twice until no node is too busy for it."""
    until = time.monotonic() + PATIENCE_S
    while True:
        try:
            return work(*arguments)
        except ResponseError as error:
            if not BUSY.search(str(error)) or time.monotonic() > until:
                raise


def primary(order):
    """Let the test "kill" the primary, or "restart" it."""
    input(f"{order}\n")


def count_down(left, to=0):
    """Wait until ``left()`` is at most a number; fail if it stops falling."""
    least, since = SIZE, time.monotonic()
    while (count := patiently(left)) > to:
        if count < least:
            least, since = count, time.monotonic()
        assert time.monotonic() - since < PATIENCE_S, f"{count} are left"
        time.sleep(0.5)
