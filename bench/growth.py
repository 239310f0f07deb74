"""What a PUT costs in a store whose keys do not fit into the caches."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass

from .load import Order, key_name, put
from .loading import bulk_load
from .pairs import Pairs, alternate
from .processes import Sandbox, start_node
from .report import Row
from .settling import until_compacted

PUT_TARGET = 1.4


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    keys: int = 1_000_000
    """Of the large store.  The small one has a hundredth."""
    turns: int = 3
    warm_s: float = 2.0
    seconds: float = 4.0
    judged: bool = True


QUICK = Plan(keys=10_000, turns=1, warm_s=0.1, seconds=0.3, judged=False)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Load two durable nodes with keys in random order, and then overwrite them."""
    orders = {}
    for keys in plan.keys, plan.keys // 100:
        node = start_node(sandbox)
        bulk_load(node, map(key_name, random.Random(0).sample(range(keys), keys)))
        until_compacted(node)
        orders[keys] = Order([node], put, plan.seconds, plan.warm_s, keys=keys)
    many, few = alternate(orders, plan.turns).values()
    yield Pairs(many, few, f"{plan.keys // 100} keys").cpu(
        "growth.put",
        f"a PUT with {plan.keys} keys, 32 connections",
        at_most=PUT_TARGET if plan.judged else None,
    )
