"""
Writes per second in batches, and of PUTs with an Idempotency-Key, against plain PUTs.

Short runs alternate; a ratio is that of two runs of the same turn, and the median of
the ratios counts.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace

from .load import Order, Outcome, write_requests
from .observing import median
from .processes import Node, RunFailed, Sandbox
from .report import Row, row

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
    node = Node(sandbox, sandbox.address(), sandbox.directory / "batches").start()
    node.ready()
    put = Order(
        address=node.address,
        pids=[node.pid],
        kind="PUT",
        connections=CONNECTIONS,
        seconds=plan.seconds,
    )
    with node.client() as client:
        for request in write_requests(replace(put, batch=500), random.Random(0)):
            client.ask(request)
    cases = {"put": put, "idempotency_key": replace(put, new_ids=True)}
    for size in SIZES:
        connections = min(CONNECTIONS, IN_FLIGHT_MAX // size)
        cases[str(size)] = replace(put, batch=size, connections=connections)
    outcomes: dict[str, list[Outcome]] = {name: [] for name in cases}
    for turn in range(plan.turns):
        for name, order in cases.items():
            outcome = sandbox.load(replace(order, seed=turn))()
            if set(outcome.statuses) != {"200"}:
                raise RunFailed(f"{name}: statuses {outcome.statuses}, want 200 only")
            outcomes[name].append(outcome)
    node.stop()
    for name, order in cases.items():
        yield _row(name, order, outcomes[name], outcomes["put"])


def _row(name: str, order: Order, outcomes: list[Outcome], puts: list[Outcome]) -> Row:
    writes = order.batch or 1
    per_s = [outcome.per_s * writes for outcome in outcomes]
    cpu_us = [outcome.cpu_us / writes for outcome in outcomes]
    ratios = [mine / put.per_s for mine, put in zip(per_s, puts, strict=True)]
    by_cpu = [mine / put.cpu_us for mine, put in zip(cpu_us, puts, strict=True)]
    what = f"batches of {order.batch}" if order.batch else "PUT"
    if order.new_ids:
        what += " with an Idempotency-Key"
    return row(
        f"batches.{name}",
        f"{what}, {order.connections} connections",
        median(ratios),
        unit=" x PUT",
        besides=(
            f"{median(per_s):.0f} writes/s, CPU {median(cpu_us):.0f} us per write, "
            f"{median(by_cpu):.2f} x PUT"
        ),
        samples={"ratios": ratios, "by_cpu": by_cpu, "per_s": per_s},
    )
