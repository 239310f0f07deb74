"""The CPU time that workers cost while they wait on empty queues."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from .processes import Node, RunFailed, Sandbox, start_replicas
from .redis import primary_first
from .report import Row, row
from .wire import pipeline

SHARE_TARGET_PERCENT = 10.0
TIMEOUT_S = 1
WAIT = pipeline([f"BRPOP jobs {TIMEOUT_S}"])


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How many workers wait, and for how long."""

    workers: int = 500
    seconds: float = 10.0


QUICK = Plan(workers=50, seconds=1.0)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure the primary of three replicas, with workers at it or at another one."""
    primary, other, _ = primary_first(start_replicas(sandbox, redis=True))
    for role, node in ("primary", primary), ("replica", other):
        yield row(
            f"workers.{role}",
            f"{plan.workers} workers in BRPOP {TIMEOUT_S} at a {role}",
            100 * asyncio.run(_cores(primary, node, plan)),
            unit=" % of the primary's core",
            at_most=SHARE_TARGET_PERCENT,
        )


async def _cores(primary: Node, node: Node, plan: Plan) -> float:
    async def work(number: int) -> None:
        # Workers that began together would share their requests.
        await asyncio.sleep(TIMEOUT_S * number / plan.workers)
        assert node.redis is not None
        reader, writer = await asyncio.open_connection(*node.redis)
        try:
            while True:
                writer.write(WAIT)
                if (reply := await reader.readline()) != b"*-1\r\n":
                    raise RunFailed(f"a worker has got {reply!r}")
        finally:
            writer.close()

    working = asyncio.gather(*map(work, range(plan.workers)))
    await asyncio.sleep(2 * TIMEOUT_S)
    before = primary.cpu_s()
    await asyncio.sleep(plan.seconds)
    spent_s = primary.cpu_s() - before
    working.cancel()
    with suppress(asyncio.CancelledError):
        await working
    return spent_s / plan.seconds
