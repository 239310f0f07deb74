"""The locks of redis-py and pottery, and pottery's dict and set."""

from common import OTHER_URL, PATIENCE_S, URL, check_lock, in_threads
from pottery import RedisDict, RedisSet, Redlock
from redis import Redis

both = Redis.from_url(URL), Redis.from_url(OTHER_URL)

check_lock(lambda n: both[n % 2].lock("report", sleep=0.01))
check_lock(
    lambda n: Redlock(key="mail", masters={both[n % 2]}, auto_release_time=PATIENCE_S)
)
assert both[0].keys() == []

prices = [RedisDict(redis=redis, key="prices") for redis in both]
seen = [RedisSet(redis=redis, key="seen") for redis in both]


def _fill(n):
    prices[n % 2][n] = [n]
    seen[n % 2].add(n % 10)


in_threads(_fill, 40)
del prices[0][0]
assert prices[1].to_dict() == {n: [n] for n in range(1, 40)}
assert len(seen[0]) == 10
assert 9 in seen[0]
