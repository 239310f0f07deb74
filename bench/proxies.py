"""
CPU time of a GET through a proxy, against one that a replica answers itself.

The CPU time of both nodes counts.  Short runs alternate; a ratio is that of two runs of
the same turn, and the median of the ratios counts.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace

from .load import Order, Outcome, write_requests
from .observing import median
from .processes import Node, RunFailed, Sandbox
from .report import Row, row

TARGETS = {32: 3.0, 1: None}
"""The most that is wanted, as a multiple, for each number of connections."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 5
    seconds: float = 2.0


QUICK = Plan(turns=2, seconds=0.5)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure; the rows are known at the end."""
    replica, proxy = start_proxied(sandbox)
    direct = Order(
        address=replica.address,
        pids=[replica.pid, proxy.pid],
        kind="GET",
        seconds=plan.seconds,
    )
    with replica.client() as client:
        for request in write_requests(replace(direct, batch=500), random.Random(0)):
            client.ask(request)
    forwarded = replace(direct, address=proxy.address)
    outcomes: dict[int, list[tuple[Outcome, Outcome]]] = {x: [] for x in TARGETS}
    for turn in range(plan.turns):
        for connections, pairs in outcomes.items():
            pair = [
                sandbox.load(replace(order, connections=connections, seed=turn))()
                for order in (forwarded, direct)
            ]
            for outcome in pair:
                if set(outcome.statuses) != {"200"}:
                    raise RunFailed(f"GET: statuses {outcome.statuses}, want 200 only")
            pairs.append((pair[0], pair[1]))
    for node in (proxy, replica):
        node.stop()
    for connections, pairs in outcomes.items():
        yield _row(connections, pairs)


def start_proxied(sandbox: Sandbox) -> tuple[Node, Node]:
    """Start a replica and a proxy, and wait until the proxy knows that it serves."""
    view = sandbox.addresses(2)
    replica, proxy = (
        Node(sandbox, address, sandbox.directory / str(address.port), view=view).start()
        for address in view
    )
    replica.until_serving()
    proxy.ready()
    return replica, proxy


def _row(connections: int, pairs: list[tuple[Outcome, Outcome]]) -> Row:
    ratios = [forwarded.cpu_us / direct.cpu_us for forwarded, direct in pairs]
    sides = list(zip(*pairs, strict=True))
    spent = [median([outcome.cpu_us for outcome in side]) for side in sides]
    per_s = [median([outcome.per_s for outcome in side]) for side in sides]
    what = f"{connections} connections" if connections > 1 else "one connection"
    return row(
        f"proxies.{connections}",
        f"CPU of a GET through a proxy, {what}",
        median(ratios),
        unit=" x a direct one",
        at_most=TARGETS[connections],
        besides=(
            f"{spent[0]:.0f} us against {spent[1]:.0f} us; "
            f"{per_s[0]:.0f}/s against {per_s[1]:.0f}/s"
        ),
        samples={"ratios": ratios},
    )
