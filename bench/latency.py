"""
The time of one request for a client that waits for it, beside etcd and Redis.

One connection sends a request when it has the answer to the last one.  The medians of
the response times are compared turn by turn.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from .alternatives import etcd_get, etcd_put, start_etcd, start_redis
from .load import REDIS_GET, REDIS_SET, Order, fill
from .pairs import Pairs, alternate
from .processes import Node, Sandbox, start_replicas
from .report import Row

KEYS = 500
ONE_COPY = {"KVS_WRITE_COPIES": "1"}
TARGETS = {"SET": 1.5, "SET, one copy": 0.8, "SET of Redis": None}
"""For each kind of write, the longest median time as a multiple of etcd's."""
FORWARDED_TARGET = 7.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 5
    seconds: float = 1.0

    def order(
        self, servers: list[Node], request: Callable[[str, str], bytes] | str
    ) -> Order:
        """Return the load of one connection at the first of the servers."""
        return Order(servers, request, self.seconds, keys=KEYS, connections=1)


QUICK = Plan(turns=1, seconds=0.3)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one node, then three."""
    redis = [start_redis(sandbox, keys=KEYS)]
    for count in 1, 3:
        ours, etcd = _start(sandbox, count), start_etcd(sandbox, count, keys=KEYS)
        orders = {
            "SET": plan.order(ours, REDIS_SET),
            "etcd": plan.order(etcd, etcd_put),
        }
        if count == 1:
            orders["SET of Redis"] = plan.order(redis, REDIS_SET)
        else:
            one_copy = _start(sandbox, count, ONE_COPY)
            orders["SET, one copy"] = plan.order(one_copy, REDIS_SET)
        outcomes = alternate(orders, plan.turns)
        reference = outcomes.pop("etcd")
        for kind, measured in outcomes.items():
            name = "_".join(kind.lower().replace(",", "").split())
            yield Pairs(measured, reference, "etcd").latency(
                f"latency.{name}_{count}",
                f"a lone {kind}, nodes: {count}",
                at_most=TARGETS[kind],
            )
        if count > 1:
            yield from _reads(ours, etcd, redis, plan)
        for server in (*ours, *etcd):
            server.kill()


def _start(
    sandbox: Sandbox, count: int, settings: dict[str, str] | None = None
) -> list[Node]:
    nodes = start_replicas(sandbox, count, settings=settings)
    fill(nodes[0], KEYS)
    return nodes


def _reads(
    ours: list[Node], etcd: list[Node], redis: list[Node], plan: Plan
) -> Iterator[Row]:
    orders = {
        "the primary": plan.order(ours, REDIS_GET),
        "another replica": plan.order(ours[::-1], REDIS_GET),
        "etcd": plan.order(etcd, etcd_get),
        "Redis": plan.order(redis, REDIS_GET),
    }
    outcomes = alternate(orders, plan.turns)
    reference = outcomes.pop("the primary")
    for place, measured in outcomes.items():
        yield Pairs(measured, reference, "the primary").latency(
            f"latency.get_{place.split()[-1].lower()}",
            f"a lone GET at {place}",
            at_most=FORWARDED_TARGET if place == "another replica" else None,
        )
