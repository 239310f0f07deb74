"""
What other clients lose to a client that lists all keys of a large store.

Short runs with and without the list alternate; the median of the ratios of two runs of
the same turn counts.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from dataclasses import dataclass

from .load import Order, get, put, run, start
from .observing import median
from .preload import Contents, make_stores
from .processes import Node, Sandbox
from .report import Row, row
from .wire import Client, get_request

PAGE = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    keys: int = 1_000_000
    turns: int = 5
    seconds: float = 3.0


QUICK = Plan(keys=10_000, turns=2, seconds=0.5)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one node; its values have 100 bytes."""
    address = sandbox.address()
    contents = Contents(keys=plan.keys, forgotten=True)
    (directory,) = make_stores(sandbox.directory, [address], contents, holders=1)
    node = Node(sandbox, address, directory).start()
    node.ready()
    yield from _others(plan, node)
    node.stop()


def _page(after: str) -> bytes:
    return get_request(f"/v1/keys?limit={PAGE}&after={after}")


def _others(plan: Plan, node: Node) -> Iterator[Row]:
    for kind, request in ("GET", get), ("PUT", put):
        order = Order([node], request, plan.seconds)
        ratios, pages = [], []
        with node.client() as client:
            after = ""
            for _ in range(plan.turns):
                alone = run(order)
                stop = start(order)
                count, after = _walk(client, after, plan.seconds)
                ratios.append(stop().per_s / alone.per_s)
                pages.append(count / plan.seconds)
        yield row(
            f"listing.others.{kind.lower()}",
            f"{kind}s per second while a client lists all keys",
            median(ratios),
            unit=" x without",
            besides=f"{median(pages):.1f} pages/s meanwhile",
            samples={"ratios": ratios, "pages": pages},
        )


def _walk(client: Client, after: str, seconds: float) -> tuple[int, str]:
    """List page after page, and begin again at the end."""
    until, count = time.monotonic() + seconds, 0
    while time.monotonic() < until:
        answer = client.succeed(_page(after))
        after = json.loads(answer.body)["next"] or ""
        count += 1
    return count, after
