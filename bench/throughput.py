"""
Requests a second of one node, durable and in memory, against Klein's hello world.

Where etcd is installed, it takes turns with the others.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial

from .alternatives import etcd_get, etcd_put, start_etcd
from .load import LAST_PAYLOAD, Order, fill, get, prepare, put
from .pairs import Pairs, alternate
from .processes import Node, Sandbox, installed, start_node
from .report import Row, without
from .wire import get_request

AT_LEAST = {"get_durable": 2.6}


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 5
    seconds: float = 2.0
    keys: int = 10_000


QUICK = Plan(turns=2, seconds=0.5, keys=1000)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure; the rows are known at the end."""
    durable, memory = start_node(sandbox), Node(sandbox, sandbox.address(), None)
    memory.start().until_serving()
    fill(durable, plan.keys)
    fill(memory, plan.keys)
    order = partial(Order, seconds=plan.seconds, keys=plan.keys)
    cases = {
        "get_durable": ("GET, durable store", order([durable], get)),
        "get_durable_payload": (
            "GET with causal payload, durable store",
            order([durable], partial(get, payload=LAST_PAYLOAD)),
        ),
        "put_durable": ("PUT, durable store", order([durable], put)),
        "put_durable_256": (
            "PUT, durable store",
            order([durable], put, connections=256),
        ),
        "put_durable_1": ("PUT, durable store", order([durable], put, connections=1)),
        "get_memory": ("GET, memory store", order([memory], get)),
        "put_memory": ("PUT, memory store", order([memory], put)),
    }
    if installed("etcd"):
        writes = order(start_etcd(sandbox), etcd_put)
        with writes.servers[0].client() as client:
            for request in prepare(writes):
                client.succeed(request)
        cases |= {
            "get_etcd": ("GET, etcd", replace(writes, request=etcd_get)),
            "put_etcd": ("PUT, etcd", writes),
            "put_etcd_1": ("PUT, etcd", replace(writes, connections=1)),
        }
    hello = order([start_hello(sandbox)], lambda key, value: get_request("/"))
    orders = {name: one for name, (_, one) in cases.items()}
    outcomes = alternate({"hello": hello, **orders}, plan.turns)
    for name, (what, one) in cases.items():
        yield Pairs(outcomes[name], outcomes["hello"], "hello").rate(
            f"throughput.{name}",
            f"{what}, connections: {one.connections}",
            at_least=AT_LEAST.get(name),
        )
    if not installed("etcd"):
        yield without("throughput.etcd", "GET and PUT, etcd", "etcd")


def start_hello(sandbox: Sandbox) -> Node:
    """Start Klein's hello world, and wait until it answers."""
    address = sandbox.address()
    arguments = ["-m", "bench.hello", address.host, str(address.port)]
    hello = Node(sandbox, address, None).start_other(sys.executable, arguments)
    hello.ready(request=get_request("/"))
    return hello
