"""
The large calls of ``long_steps``; arguments: HOST:PORT NAME SIZE.

It prepares the data, prints a line, and waits for one before it makes the call.
"""

from __future__ import annotations

import asyncio
import sys
from importlib import import_module
from typing import Any

BULK = 500
FLUSH = "for _, key in ipairs(redis.call('KEYS', 'c:*')) do redis.call('DEL', key) end"


def _await_start() -> None:
    print("ready", flush=True)
    sys.stdin.readline()


async def _bullmq(address: str, size: int, *, drains: bool) -> None:
    options = {"host": address.partition(":")[0], "port": address.partition(":")[2]}
    connection = import_module("redis.asyncio").Redis(
        **options, decode_responses=True, socket_timeout=900
    )
    queue = import_module("bullmq").Queue(f"q{size}", {"connection": connection})
    jobs = [{"name": "job", "data": {"n": n}} for n in range(size)]
    for at in range(0, size if drains else 0, BULK):
        await queue.addBulk(jobs[at : at + BULK])
    _await_start()
    await (queue.drain() if drains else queue.addBulk(jobs))
    assert await queue.getJobCountByTypes("waiting") == (0 if drains else size)
    await queue.close()


def _empty(redis: Any, size: int) -> None:
    queue = import_module("rq").Queue(connection=redis)
    for _ in range(0, size, BULK):
        queue.enqueue_many([queue.prepare_data("os.getpid") for _ in range(BULK)])
    _await_start()
    assert queue.empty() == size


def _flush(redis: Any, size: int) -> None:
    for at in range(0, size, BULK):
        redis.mset({f"c:{n}": "v" * 100 for n in range(at, at + BULK)})
    _await_start()
    redis.eval(FLUSH, 0)
    assert not redis.exists("c:0", f"c:{size - 1}")


def main(address: str, name: str, size: int) -> None:
    """Make one call."""
    if name in {"add", "drain"}:
        asyncio.run(_bullmq(address, size, drains=name == "drain"))
    else:
        # Only this measurement needs the libraries.
        redis = import_module("redis").Redis.from_url(
            f"redis://{address}", socket_timeout=900
        )
        (_empty if name == "empty" else _flush)(redis, size)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
