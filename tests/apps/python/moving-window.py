"""The moving window of limits, which Flask-Limiter and slowapi offer, is a list."""

from common import URL
from limits import parse, storage, strategies

limiter = strategies.MovingWindowRateLimiter(storage.storage_from_string(URL))
assert [limiter.hit(parse("1/day")) for _ in range(2)] == [True, False]
