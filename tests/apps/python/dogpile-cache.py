"""dogpile.cache: with its lock, clients of two nodes compute a value once."""

import time

from common import OTHER_URL, URL, in_threads, token
from dogpile.cache import make_region

options = {"url": URL, "distributed_lock": True, "thread_local_lock": False}
regions = [
    make_region().configure("dogpile.cache.redis", arguments=arguments)
    for arguments in (options, options | {"url": OTHER_URL})
]


def _slow():
    time.sleep(0.1)
    return token()


def _reports():
    return set(in_threads(lambda n: regions[n % 2].get_or_create("report", _slow), 8))


[first] = _reports()
regions[0].delete("report")
[second] = _reports()
assert first != second
