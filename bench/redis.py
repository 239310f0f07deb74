"""The Redis port of a node: against Redis, and among three replicas."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from .alternatives import start_redis
from .load import REDIS_GET, REDIS_SET, Order, fill
from .pairs import Pairs, alternate
from .processes import Node, Sandbox, installed, start_node, start_replicas
from .report import Row, without

KEYS = 10_000
COMMANDS = {"GET": REDIS_GET, "SET": REDIS_SET}
SHAPES = {
    "32 connections": (32, 1),
    "32 connections, pipelines of 16": (32, 16),
}
"""The number of connections, and of commands that each sends together."""
RATE_TARGETS = {"redis.set_32_1": 0.3}
"""Relative to Redis."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 5
    seconds: float = 1.5


QUICK = Plan(turns=1, seconds=0.5)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one durable node, then three."""
    node = start_node(sandbox)
    fill(node, KEYS)
    if installed("redis-server"):
        yield from _against_redis(node, start_redis(sandbox, keys=KEYS), plan)
    else:
        yield without("redis.redis", "GET and SET, against Redis", "redis-server")
    node.stop()
    yield from _hop(start_replicas(sandbox), plan)


def _pairs(measured: Order, reference: Order, than: str, plan: Plan) -> Pairs:
    outcomes = alternate({0: measured, 1: reference}, plan.turns)
    return Pairs(outcomes[0], outcomes[1], than)


def _against_redis(node: Node, redis: Node, plan: Plan) -> Iterator[Row]:
    for shape, (connections, together) in SHAPES.items():
        for name, command in COMMANDS.items():
            ours, theirs = (
                Order(
                    [server],
                    command,
                    plan.seconds,
                    connections=connections,
                    together=together,
                )
                for server in (node, redis)
            )
            figure = f"redis.{name.lower()}_{connections}_{together}"
            yield _pairs(ours, theirs, "Redis", plan).rate(
                figure, f"{name}, {shape}", at_least=RATE_TARGETS.get(figure)
            )


def _hop(nodes: list[Node], plan: Plan) -> Iterator[Row]:
    """Load a replica that forwards its commands, and the primary."""
    fill(nodes[0], 500)
    for name, command in COMMANDS.items():
        hop, direct = (
            Order(servers, command, plan.seconds, keys=500)
            for servers in (nodes[::-1], nodes)
        )
        yield _pairs(hop, direct, "at the primary", plan).cpu(
            f"redis.hop_{name.lower()}_32",
            f"a {name} at another replica, 32 connections",
        )
