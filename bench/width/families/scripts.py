"""Transactions and Lua scripts, as caches and job queues use them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec

from ...long_jobs import FLUSH
from ...wire import Address, Command
from ..jobs import (
    VALUE,
    Job,
    Work,
    batches,
    piped,
    singly,
    strings,
    untimed,
)
from ..stores import REPLY_S, Store

LIMITER = """
local count = redis.call('INCR', KEYS[1])
redis.call('EXPIRE', KEYS[1], 999)
return count
"""
EMPTY_QUEUE = """
local count = 0
while true do
    local id = redis.call('lpop', KEYS[1])
    if not id then return count end
    redis.call('del', 'job:' .. id, 'results:' .. id)
    redis.call('del', 'job:' .. id .. ':dependents')
    count = count + 1
end
"""
"""The commands of RQ's ``Queue.empty``."""


def jobs(n: int, calls: int) -> Iterator[Job]:
    """Use ``n / 2`` keys of a cache, ``n / 4`` jobs of RQ, and ``n / 20`` of BullMQ."""
    work = piped(command for i in range(calls) for command in _transaction(f"t{i}"))
    yield Job("multi", "MULTI of INCR and EXPIRE, piped", calls, work)
    work = piped(("EVAL", LIMITER, 1, f"t{i}") for i in range(calls))
    yield Job("eval", "EVAL of INCR and EXPIRE, piped", calls, work)

    yield untimed(strings("c:", n // 2))
    yield Job("clear", "a script deletes keys", n // 2, singly([("EVAL", FLUSH, 0)]))

    fields = [word for i in range(7) for word in (f"field{i}", VALUE[:24])]
    yield untimed(
        [
            ("EXISTS", "c:0", "c:7"),
            *(("HSET", f"job:{i}", *fields) for i in range(n // 4)),
            *batches("RPUSH q", n // 4, lambda i: [i]),
        ]
    )
    work = singly([("EVAL", EMPTY_QUEUE, 1, "q")])
    yield Job("rq", "RQ empties a queue", n // 4, work)
    yield untimed([("EXISTS", "q", "job:7")])

    if find_spec("bullmq"):
        yield Job("bullmq", "BullMQ adds jobs at once", n // 20, _bullmq(n // 20))


def _transaction(key: str) -> list[Command]:
    return [("MULTI",), ("INCR", key), ("EXPIRE", key, 999), ("EXEC",)]


def _bullmq(count: int) -> Work:
    async def add(address: Address) -> list[str]:
        # Only this job needs the libraries.
        connection = import_module("redis.asyncio").Redis(
            **address._asdict(), decode_responses=True, socket_timeout=REPLY_S
        )
        queue = import_module("bullmq").Queue("bull", {"connection": connection})
        added = [{"name": "job", "data": {"n": number}} for number in range(count)]
        ids = [job.id for job in await queue.addBulk(added)]
        await queue.close()
        return ids

    def work(store: Store) -> Iterator[object]:
        assert store.primary.redis is not None
        yield asyncio.run(add(store.primary.redis))

    return work
