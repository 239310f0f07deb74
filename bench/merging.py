"""
CPU time of a node for commands on CRDTs: against a SET, and by their size.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass

from .load import KEY, Order, key_name, run
from .pairs import Pairs, alternate
from .processes import Node, Sandbox, start_node
from .report import Row, row
from .wire import RedisLine, pipeline

TARGET = 1.5
KEYS, FIELDS = 1000, 10
VALUE = f"{'__rand_int__':x<20}"
SET = f"SET plain:{KEY} {VALUE}"
AGAINST_SET = {
    "incr": ("INCR of one key", "INCR hits"),
    "hset": (f"HSET of hashes with {FIELDS} fields", f"HSET {KEY} f0 {VALUE}"),
}
BY_SIZE = (
    f"HGET hash:SIZE {KEY}",
    f"HSET hash:SIZE {KEY} {VALUE}",
    f"ZINCRBY zset:SIZE 1 {KEY}",
    f"ZRANK zset:SIZE {KEY}",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure, and how many members the values have."""

    turns: int = 7
    seconds: float = 1.0
    sizes: tuple[int, ...] = (10, 100, 1000, 10_000)


QUICK = Plan(turns=2, seconds=0.3, sizes=(10, 1000))


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one durable node."""
    node = start_node(sandbox)
    _fill(node, plan.sizes)
    commands = {"set": SET} | {name: one for name, (_, one) in AGAINST_SET.items()}
    orders = {
        name: Order([node], command, plan.seconds, keys=KEYS)
        for name, command in commands.items()
    }
    outcomes = alternate(orders, plan.turns)
    for name, (what, _) in AGAINST_SET.items():
        yield Pairs(outcomes[name], outcomes["set"], "SET").cpu(
            f"merging.{name}", f"{what}, 32 connections", at_most=TARGET
        )
    for size in plan.sizes:
        for form in BY_SIZE:
            name, command = form.split()[0], form.replace("SIZE", str(size))
            alone = Order([node], command, plan.seconds, keys=size, connections=1)
            yield row(
                f"merging.{name.lower()}_{size}",
                f"CPU of {name}, {size} members, one connection",
                run(alone).cpu_us / 1000,
                unit=" ms",
            )


def _fill(node: Node, sizes: tuple[int, ...]) -> None:
    fields = " ".join(f"f{at} {VALUE}" for at in range(FIELDS))
    commands = [f"HSET {key_name(number)} {fields}" for number in range(KEYS)]
    for size in sizes:
        pairs = " ".join(f"{key_name(at)} {VALUE}" for at in range(size))
        scored = " ".join(f"{at} {key_name(at)}" for at in range(size))
        commands += [f"HSET hash:{size} {pairs}", f"ZADD zset:{size} {scored}"]
    with closing(RedisLine(node.redis)) as line:
        for command in commands:
            line.succeed(pipeline([command]), 1)
