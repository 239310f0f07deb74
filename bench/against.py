"""A durable node of this checkout against one of another checkout."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from .load import REDIS_GET, REDIS_SET, Order, fill, get, put
from .merging import HGET, HSET, KEYS, fill_hashes
from .pairs import Pairs, alternate
from .processes import PROJECT, Sandbox, start_node
from .report import Row

REQUESTS: dict[str, Callable[[str, str], bytes] | str] = {
    "HTTP GET": get,
    "Redis GET": REDIS_GET,
    "Redis HGET": HGET,
    "HTTP PUT": put,
    "Redis SET": REDIS_SET,
    "Redis SET EX": f"{REDIS_SET} EX 600",
    "Redis HSET": HSET,
}
"""Reads come first: the work that writes leave behind would count for them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to compare with, and how long."""

    checkout: Path = PROJECT
    turns: int = 7
    seconds: float = 2.0


QUICK = Plan(turns=1, seconds=0.5)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one kind of request after the other."""
    ours = start_node(sandbox)
    theirs = start_node(sandbox, {"PYTHONPATH": str(plan.checkout)})
    for node in ours, theirs:
        fill(node)
        fill_hashes(node)
    for what, request in REQUESTS.items():
        order = Order([ours], request, plan.seconds)
        if request in (HGET, HSET):
            order = replace(order, keys=KEYS)
        orders = {"ours": order, "theirs": replace(order, servers=[theirs])}
        outcomes = alternate(orders, plan.turns)
        yield Pairs(outcomes["ours"], outcomes["theirs"], plan.checkout.name).cpu(
            f"against.{what.lower().replace(' ', '_')}", f"{what}, 32 connections"
        )
