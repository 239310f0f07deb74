"""
Requests a second of one node, durable and in memory, against Klein's hello world.

Short runs take turns, so that what else the machine does meets all alike; a ratio is
that of runs of the same turn, and of the ratios the median counts.  Where etcd and
Redis are installed, they take turns with the others.
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace

from .alternatives import ALTERNATIVES, installed
from .load import KINDS, Order, Outcome, write_requests
from .observing import median
from .processes import Node, RunFailed, Sandbox
from .report import Row, row, without
from .wire import Answer, Client, get_request

CONNECTIONS = 32
CONNECTIONS_MANY = 256
GET_TARGET = 2.6
PUT_TARGET = 0.8
PUT_MANY_TARGET = 1.1
PUT_ETCD_TARGET = 1.3
PUT_ALONE_TARGET_MS = 0.8


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 5
    seconds: float = 2.0
    keys: int = 10_000


QUICK = Plan(turns=2, seconds=0.5, keys=1000)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Case:
    """One line of the table."""

    name: str
    what: str
    order: Order
    at_least: float | None = None
    p50_at_most_ms: float | None = None
    """If set, the line shows this time instead of the ratio."""


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure; the rows are known at the end."""
    durable = Node(sandbox, sandbox.address(), sandbox.directory / "durable").start()
    memory = Node(sandbox, sandbox.address(), None).start()
    hello = start_hello(sandbox, plan)
    durable.ready()
    memory.ready()
    cases = [_Case(name="hello", what="Klein's hello world", order=hello)]
    cases += _durable_cases(durable, plan)
    cases += _cases(_filled(memory, plan, "GET")[0], "memory", "memory store")
    for name in filter(installed, ALTERNATIVES):
        other = ALTERNATIVES[name].start(sandbox)[0]
        order, _ = _filled(other, plan, f"{name} GET")
        cases += _cases(order, name.lower(), name)
        cases.append(
            _Case(
                name=f"put_{name.lower()}_1",
                what=f"PUT, {name}, one connection",
                order=replace(cases[-1].order, connections=1),
            )
        )
    outcomes: dict[str, list[Outcome]] = {case.name: [] for case in cases}
    for turn in range(plan.turns):
        for case in cases:
            outcome = sandbox.load(replace(case.order, seed=turn))()
            _check(case.name, outcome)
            outcomes[case.name].append(outcome)
    durable.stop()
    memory.stop()
    for case in cases:
        yield _row(case, outcomes[case.name], outcomes["hello"])
    if installed("etcd"):
        yield _against_etcd(outcomes["put_durable"], outcomes["put_etcd"])
    for name in ALTERNATIVES:
        if not installed(name):
            yield without(f"throughput.{name.lower()}", f"GET and PUT, {name}", name)


def _cases(order: Order, name: str, what: str) -> list[_Case]:
    """Return the cases that every store has: GET, then PUT."""
    return [
        _Case(
            name=f"{kind.lower()}_{name}",
            what=f"{kind}, {what}, {order.connections} connections",
            order=replace(order, kind=order.kind.replace("GET", kind)),
        )
        for kind in ("GET", "PUT")
    ]


def _durable_cases(node: Node, plan: Plan) -> list[_Case]:
    order, last = _filled(node, plan, "GET")
    get, put = _cases(order, "durable", "durable store")
    payload = json.loads(last.body)["causal_payload"]
    return [
        replace(get, at_least=GET_TARGET),
        replace(put, at_least=PUT_TARGET),
        _Case(
            name=f"put_durable_{CONNECTIONS_MANY}",
            what=f"PUT, durable store, {CONNECTIONS_MANY} connections",
            order=replace(put.order, connections=CONNECTIONS_MANY),
            at_least=PUT_MANY_TARGET,
        ),
        _Case(
            name="put_durable_1",
            what="PUT, durable store, one connection, p50",
            order=replace(put.order, connections=1),
            p50_at_most_ms=PUT_ALONE_TARGET_MS,
        ),
        *(
            _Case(
                name=f"{case.name}_payload",
                what=f"{case.order.kind} with causal payload, durable store",
                order=replace(case.order, payload=payload),
            )
            for case in (get, put)
        ),
    ]


def start_hello(sandbox: Sandbox, plan: Plan) -> Order:
    """Start Klein's hello world; return an order to load it."""
    address = sandbox.address()
    process = sandbox.spawn(["-m", "bench.hello", address.host, str(address.port)])
    # A node like any other, as far as waiting for it goes.
    watched = Node(sandbox, address, None, process=process)
    watched.ready(request=get_request("/"))
    return Order(
        address=address,
        pids=[process.pid],
        kind="PATH",
        path="/",
        keys=1,
        connections=CONNECTIONS,
        seconds=plan.seconds,
    )


def _filled(node: Node, plan: Plan, kind: str) -> tuple[Order, Answer]:
    """Write every key once; return an order to read them, and the last answer."""
    order = Order(
        address=node.address,
        pids=[node.pid],
        kind=kind,
        keys=plan.keys,
        connections=CONNECTIONS,
        seconds=plan.seconds,
    )
    writes = replace(order, kind=kind.replace("GET", "PUT"))
    with Client(node.address, KINDS[kind].reader) as client:
        for request in write_requests(writes, random.Random(0)):
            answer = client.ask(request)
            if answer.status not in (200, 201):
                raise RunFailed(f"{writes.kind} of a new key: {answer}")
    return order, answer


def _check(name: str, outcome: Outcome) -> None:
    if set(outcome.statuses) != {"200"}:
        raise RunFailed(f"{name}: statuses {outcome.statuses}, want 200 only")


def _against_etcd(ours: list[Outcome], etcd: list[Outcome]) -> Row:
    pairs = list(zip(ours, etcd, strict=True))
    ratios = [mine.per_s / theirs.per_s for mine, theirs in pairs]
    by_cpu = [theirs.cpu_us / mine.cpu_us for mine, theirs in pairs]
    return row(
        "throughput.put_against_etcd",
        f"PUT, durable store, {CONNECTIONS} connections, against etcd",
        median(ratios),
        unit=" x etcd",
        at_least=PUT_ETCD_TARGET,
        besides=f"by CPU {median(by_cpu):.2f} x; etcd can use several cores",
        samples={"ratios": ratios},
    )


def _row(case: _Case, outcomes: list[Outcome], hello: list[Outcome]) -> Row:
    pairs = list(zip(outcomes, hello, strict=True))
    ratios = [mine.per_s / theirs.per_s for mine, theirs in pairs]
    by_cpu = [theirs.cpu_us / mine.cpu_us for mine, theirs in pairs]
    p50_ms = median([o.p50_ms for o in outcomes])
    besides = (
        f"{median([o.per_s for o in outcomes]):.0f}/s, "
        f"by CPU {median(by_cpu):.2f} x, p50 {p50_ms:.1f} ms, "
        f"p99 {median([o.p99_ms for o in outcomes]):.1f} ms, "
        f"CPU {median([o.cpu_us for o in outcomes]):.0f} us "
        f"(client {median([o.own_cpu_s / o.requests for o in outcomes]) * 1e6:.0f})"
    )
    timed = case.p50_at_most_ms is not None
    return row(
        f"throughput.{case.name}",
        case.what,
        p50_ms if timed else median(ratios),
        unit=" ms" if timed else " x hello",
        at_least=case.at_least,
        at_most=case.p50_at_most_ms,
        besides=besides,
        samples={"ratios": ratios, "per_s": [o.per_s for o in outcomes]},
    )
