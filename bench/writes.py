"""
Durable PUTs against etcd and the last release, and the Python client against PUTs.

Each kind of write has a node of its own, so that it does not pay for what another kind
has left to compact.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from twisted_kvs.client.connections.nodes import Nodes, parse_nodes
from twisted_kvs.client.protocol import calls
from twisted_kvs.client.protocol.session import Send, Session
from twisted_kvs.core.formats.protocol import LAST_RELEASE

from .alternatives import etcd_put, start_etcd, unpack_release
from .load import LAST_PAYLOAD, Order, fill, put
from .pairs import Pairs, alternate
from .processes import (
    OURS,
    Node,
    Sandbox,
    installed,
    start_node,
    start_replicas,
)
from .report import Row, without

ETCD_TARGETS = {1: 1.2, 3: 1.2}
"""For each number of nodes."""
CPU_TARGET = 1.15


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 5
    warm_s: float = 1.0
    seconds: float = 4.0
    """A node compacts every two seconds; a run should have a whole number of these."""
    keys: int = 10_000


QUICK = Plan(turns=1, warm_s=0.1, seconds=0.3, keys=500)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one comparison after the other."""
    for count in ETCD_TARGETS:
        yield _against_etcd(sandbox, count, plan)
    yield _against_release(sandbox, plan)
    nodes = [start_node(sandbox) for _ in range(2)]
    for node in nodes:
        fill(node, plan.keys)
    yield _client(nodes, plan)


def _order(
    servers: list[Node], request: Callable[[str, str], bytes], plan: Plan
) -> Order:
    return Order(servers, request, plan.seconds, plan.warm_s, keys=plan.keys)


def _against_etcd(sandbox: Sandbox, count: int, plan: Plan) -> Row:
    name, what = f"writes.etcd_{count}", f"PUT, 32 connections, nodes: {count}"
    if not installed("etcd"):
        return without(name, what, "etcd")
    ours = start_replicas(sandbox, count)
    etcd = start_etcd(sandbox, count, keys=plan.keys)
    fill(ours[0], plan.keys)
    orders = {"ours": _order(ours, put, plan), "etcd": _order(etcd, etcd_put, plan)}
    outcomes = alternate(orders, plan.turns)
    for server in (*ours, *etcd):
        server.kill()
    pairs = Pairs(outcomes["ours"], outcomes["etcd"], "etcd")
    return pairs.rate(name, what, at_least=ETCD_TARGETS[count])


def _against_release(sandbox: Sandbox, plan: Plan) -> Row:
    ours, theirs = (
        start_replicas(sandbox, installation=one)
        for one in (OURS, unpack_release(sandbox))
    )
    for nodes in ours, theirs:
        fill(nodes[0], plan.keys)
    orders = {"ours": _order(ours, put, plan), "theirs": _order(theirs, put, plan)}
    outcomes = alternate(orders, plan.turns)
    for node in *ours, *theirs:
        node.kill()
    pairs = Pairs(outcomes["ours"], outcomes["theirs"], LAST_RELEASE)
    return pairs.rate("writes.release_3", "PUT, 32 connections, nodes: 3")


def _client(nodes: list[Node], plan: Plan) -> Row:
    orders = {
        "put": _order(nodes[:1], put, plan),
        "client": _order(nodes[1:], partial(_client_put, nodes[1]), plan),
    }
    outcomes = alternate(orders, plan.turns)
    what = "a write of the Python client, 32 connections"
    return Pairs(outcomes["client"], outcomes["put"], "PUT").cpu(
        "writes.client", what, at_most=CPU_TARGET
    )


def _client_put(node: Node, key: str, value: str) -> bytes:
    """Return the request that the Python client makes of ``put(key, value)``."""
    session = Session(
        Nodes(parse_nodes(node.address.name, tls=False)),
        token=None,
        payload=LAST_PAYLOAD,
        timeout_s=1,
        now=time.monotonic,
    )
    step = next(calls.put(session, {"key": key, "value": value}, 1))
    assert isinstance(step, Send)
    return step.request
