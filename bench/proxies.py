"""
CPU time of a GET through a proxy, against one that a replica answers itself.

The CPU time of both nodes counts.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from .load import Order, fill, get
from .pairs import Pairs, alternate
from .processes import Node, Sandbox
from .report import Row

TARGETS = {32: 3.0, 1: None}
"""The most that is wanted, as a multiple, for each number of connections."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 5
    seconds: float = 2.0


QUICK = Plan(turns=2, seconds=0.5)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure with each number of connections."""
    replica, proxy = _start_proxied(sandbox)
    fill(replica)
    for connections, at_most in TARGETS.items():
        orders = {
            name: Order(servers, get, plan.seconds, connections=connections)
            for name, servers in (
                ("proxy", [proxy, replica]),
                ("direct", [replica, proxy]),
            )
        }
        outcomes = alternate(orders, plan.turns)
        yield Pairs(outcomes["proxy"], outcomes["direct"], "a direct one").cpu(
            f"proxies.{connections}",
            f"a GET through a proxy, connections: {connections}",
            at_most=at_most,
        )


def _start_proxied(sandbox: Sandbox) -> tuple[Node, Node]:
    """Start a replica and a proxy, and wait until the proxy knows that it serves."""
    view = sandbox.addresses(2)
    replica, proxy = (
        Node(sandbox, address, sandbox.directory / str(address.port), view=view).start()
        for address in view
    )
    replica.until_serving()
    proxy.ready()
    return replica, proxy
