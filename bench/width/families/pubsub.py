"""Messages to many subscribers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing

from ...wire import RedisLine
from ..jobs import (
    VALUE,
    Job,
    piped,
)
from ..stores import Store

TOGETHER = 10


def jobs(n: int, calls: int) -> Iterator[Job]:
    """Use ``n / 200`` subscribers.  An item is one delivery."""
    subscribers, rounds = n // 200, calls // 10
    publish = piped([("PUBLISH", "news", VALUE)] * TOGETHER)

    def work(store: Store) -> Iterator[object]:
        with ExitStack() as stack:
            lines = [
                stack.enter_context(closing(RedisLine(store.primary.redis)))
                for _ in range(subscribers)
            ]
            yield [line.call("SUBSCRIBE", "news") for line in lines]
            for _ in range(rounds):
                counts = list(publish(store))
                yield counts, [line.read_reply() for line in lines for _ in counts]

    yield Job("publish", "PUBLISH, piped", subscribers * rounds * TOGETHER, work)
