"""What the programs share; ``tests/apps/test_applications.py`` says how they run."""

import os
import re
import time
from concurrent.futures import ThreadPoolExecutor

from redis import RedisError

URL, OTHER_URL = (f"redis://{os.environ[name]}" for name in ("REDIS", "OTHER"))
MANY = 1200
"""So many keys are cleared at once."""
PATIENCE_S = 60


def in_threads(work, times):
    """Return the results of ``work(n)``, which four threads call so many times."""
    with ThreadPoolExecutor(4) as pool:
        return list(pool.map(work, range(times)))


def patiently(work):
    """Repeat a large write until the machine is quiet enough to confirm it in time."""
    until = time.monotonic() + PATIENCE_S
    while True:
        try:
            return work()
        except RedisError as error:
            if (
                not re.search("TRYAGAIN|UNKNOWN", str(error))
                or time.monotonic() > until
            ):
                raise


def eventually(is_true):
    """Wait until a function returns true."""
    until = time.monotonic() + PATIENCE_S
    while not is_true():
        assert time.monotonic() < until, "it has not happened in time"
        time.sleep(0.05)


def token():
    """Return a new text at every call, so that an equal one comes from a cache."""
    return os.urandom(8).hex()


def check_lock(make):
    """Check that a lock keeps out other threads, and is released each time."""
    inside = []

    def work(n):
        with make(n):
            inside.append(n)
            time.sleep(0.01)
            assert inside == [n], inside
            inside.clear()

    in_threads(work, 12)


def network(order):
    """Let the test "cut" the network between the two nodes, or "heal" it."""
    input(f"{order}\n")
