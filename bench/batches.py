"""Writes per second in batches, against plain PUTs."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

from .load import Order, fill, put
from .pairs import Pairs, alternate
from .processes import Sandbox, start_node
from .report import Row
from .wire import batch_request

CONNECTIONS = 32
SIZES = (1, 10, 100, 500)
IN_FLIGHT_MAX = 1000
"""Writes that are sent and not answered yet.  A node refuses requests if those that it
reads at once take it longer than 0.2 s."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 5
    seconds: float = 2.0


QUICK = Plan(turns=2, seconds=0.5)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure; the rows are known at the end."""
    node = start_node(sandbox)
    fill(node)
    plain = Order([node], put, plan.seconds)
    orders = {"put": plain}
    for size in SIZES:
        connections = min(CONNECTIONS, IN_FLIGHT_MAX // size)
        orders[str(size)] = replace(
            plain, request=_batch_of_one, together=size, connections=connections
        )
    outcomes = alternate(orders, plan.turns)
    for name in map(str, SIZES):
        yield Pairs(outcomes[name], outcomes["put"], "PUT").rate(
            f"batches.{name}",
            f"writes in batches of {name}, {orders[name].connections} connections",
        )


def _batch_of_one(key: str, value: str) -> bytes:
    return batch_request([(key, value)])
