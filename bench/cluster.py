"""
CPU time of three replicas for one write, against three members of etcd.

The CPU time of all three processes is counted, since a write costs each of them some.
Runs of both clusters alternate; a ratio is that of two runs in a row, and the median of
the ratios counts.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace

from .alternatives import installed, start_etcd
from .load import KINDS, Order, write_requests
from .observing import cpu_s, median
from .processes import Node, RunFailed, Sandbox, start_replicas
from .report import Row, row
from .wire import Client

SETTLED_S = 6.0
PACED_PER_S = 30
IDLE_TARGET = 0.5


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 5
    seconds: float = 2.0
    paced_s: float = 5.0
    idle_s: float = 10.0


QUICK = Plan(turns=2, seconds=0.5, paced_s=2, idle_s=5)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Case:
    """One line of the table."""

    name: str
    what: str
    at_most: float
    """Target, as a multiple of etcd's CPU time."""
    connections: int = 1
    paced: bool = False
    """Whether writes are sent at a fixed rate, not one after the other."""


CASES = (
    _Case(name="32", what="32 connections", at_most=0.85, connections=32),
    _Case(name="1", what="one connection", at_most=1.8),
    _Case(name="paced", what=f"{PACED_PER_S} writes/s", at_most=1.5, paced=True),
)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure writes in turns, then idle nodes."""
    ours = start_replicas(sandbox)
    orders = [_order(ours, "PUT", plan)]
    if installed("etcd"):
        orders.append(_order(start_etcd(sandbox, len(ours)), "etcd PUT", plan))
    spent: dict[str, list[list[float]]] = {case.name: [] for case in CASES}
    for turn in range(plan.turns):
        for case in CASES:
            pair = [_cpu_us(sandbox, case, replace(x, seed=turn), plan) for x in orders]
            spent[case.name].append(pair)
    time.sleep(SETTLED_S)
    idle = _idle_percent([order.pids for order in orders], plan.idle_s)
    for node in ours:
        node.stop()
    for case in CASES:
        yield _row(case, spent[case.name])
    yield row(
        "cluster.idle",
        "CPU of an idle node, the largest of three",
        max(idle[0]),
        unit=" % of a core",
        at_most=IDLE_TARGET,
        besides=f"{plan.idle_s:g} s, from {SETTLED_S:g} s after the last write"
        + "".join(f"; etcd {max(percents):.2f} %" for percents in idle[1:]),
        samples={"percent": idle},
    )


def _order(nodes: list[Node], kind: str, plan: Plan) -> Order:
    """Return an order of writes at the first node, which counts the CPU of all."""
    return Order(
        address=nodes[0].address,
        pids=[node.pid for node in nodes],
        kind=kind,
        # Long enough that repair of earlier writes runs while CPU time is counted.
        warm_s=1.0,
        seconds=plan.seconds,
    )


def _cpu_us(sandbox: Sandbox, case: _Case, order: Order, plan: Plan) -> float:
    """Write for a while; return the CPU time of all nodes for one write."""
    if case.paced:
        return _paced_cpu_us(order, plan.paced_s)
    outcome = sandbox.load(replace(order, connections=case.connections))()
    if not set(outcome.statuses) <= {"200", "201"}:
        raise RunFailed(f"{order.kind}: statuses {outcome.statuses}")
    return outcome.cpu_us


def _paced_cpu_us(order: Order, seconds: float) -> float:
    """Write at a fixed rate; what the nodes do between the writes counts as well."""
    count = round(seconds * PACED_PER_S)
    requests = write_requests(replace(order, keys=count), random.Random(order.seed))
    with Client(order.address, KINDS[order.kind].reader) as client:
        before, began = sum(map(cpu_s, order.pids)), time.monotonic()
        for number, request in enumerate(requests, 1):
            answer = client.ask(request)
            if answer.status not in (200, 201):
                raise RunFailed(f"{order.kind}: {answer}")
            time.sleep(max(began + number / PACED_PER_S - time.monotonic(), 0))
        return (sum(map(cpu_s, order.pids)) - before) / count * 1e6


def _idle_percent(clusters: list[list[int]], seconds: float) -> list[list[float]]:
    """Return how much of a core each process of each cluster takes, in per cent."""
    before = [[cpu_s(pid) for pid in pids] for pids in clusters]
    time.sleep(seconds)
    return [
        [(cpu_s(pid) - x) / seconds * 100 for pid, x in zip(pids, spent, strict=True)]
        for pids, spent in zip(clusters, before, strict=True)
    ]


def _row(case: _Case, spent: list[list[float]]) -> Row:
    """Compare with etcd; without it, show the time itself."""
    ours_us = median([pair[0] for pair in spent])
    ratios = [pair[0] / pair[1] for pair in spent if len(pair) > 1]
    if ratios:
        etcd_us = median([pair[1] for pair in spent])
        besides = (
            f"{ours_us:.0f} us against {etcd_us:.0f} us; "
            f"{min(ratios):.2f} to {max(ratios):.2f} in {len(ratios)} pairs"
        )
    else:
        besides = "etcd is not installed"
    return row(
        f"cluster.{case.name}",
        f"CPU of three nodes for one PUT, {case.what}",
        median(ratios) if ratios else ours_us,
        unit=" x etcd" if ratios else " us",
        at_most=case.at_most if ratios else None,
        besides=besides,
        samples={"us": spent},
    )
