"""
Requests per second of one node with TLS, against the same node without.

Short runs alternate; a ratio is that of two runs of the same turn, and the median of
the ratios counts.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, replace

from .load import Order, Outcome
from .observing import median
from .processes import Node, RunFailed, Sandbox
from .report import Row, row
from .wire import get_request, put_request

CONNECTIONS = 32
KINDS = ("GET", "PUT")
MAKE_CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes "
    "-keyout tls.key -out tls.crt -days 2 -subj /CN=bench"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 5
    seconds: float = 2.0
    connections: int = 200
    """Made one after the other, to tell what one costs."""


QUICK = Plan(turns=2, seconds=0.5, connections=50)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure; the rows are known at the end."""
    subprocess.run(
        MAKE_CERTIFICATE.split(), cwd=sandbox.directory, check=True, capture_output=True
    )
    files = {"KVS_TLS_CERT": "tls.crt", "KVS_TLS_KEY": "tls.key", "KVS_TLS": "allow"}
    nodes = {
        tls: Node(
            sandbox,
            sandbox.address(),
            sandbox.directory / f"store-{tls}",
            settings=files if tls else {},
        ).start()
        for tls in (False, True)
    }
    orders = {}
    for tls, node in nodes.items():
        node.ready()
        with node.client() as client:
            client.ask(put_request("/kv-store/bench-key-0000000000", "x" * 100))
        orders[tls] = Order(
            address=node.address,
            pids=[node.pid],
            kind="GET",
            keys=1,
            connections=CONNECTIONS,
            seconds=plan.seconds,
            tls=tls,
        )
    outcomes: dict[tuple[str, bool], list[Outcome]] = {}
    for turn in range(plan.turns):
        for kind in KINDS:
            for tls, order in orders.items():
                outcome = sandbox.load(replace(order, kind=kind, seed=turn))()
                if set(outcome.statuses) != {"200"}:
                    raise RunFailed(f"{kind}: statuses {outcome.statuses}, want 200")
                outcomes.setdefault((kind, tls), []).append(outcome)
    for kind in KINDS:
        yield _row(kind, outcomes[kind, True], outcomes[kind, False])
    costs = {tls: _connect_us(node, plan, tls=tls) for tls, node in nodes.items()}
    for node in nodes.values():
        node.stop()
    yield row(
        "tls.connection",
        "a new connection and its first GET, CPU time",
        costs[True],
        unit=" us",
        besides=f"{costs[False]:.0f} us without TLS",
    )


def _row(kind: str, secured: list[Outcome], plain: list[Outcome]) -> Row:
    pairs = list(zip(secured, plain, strict=True))
    ratios = [tls.per_s / other.per_s for tls, other in pairs]
    by_cpu = [tls.cpu_us / other.cpu_us for tls, other in pairs]
    return row(
        f"tls.{kind.lower()}",
        f"{kind} with TLS, {CONNECTIONS} connections",
        median(ratios),
        unit=" x without",
        besides=(
            f"{median([o.per_s for o in secured]):.0f}/s against "
            f"{median([o.per_s for o in plain]):.0f}/s, CPU "
            f"{median([o.cpu_us for o in secured]):.0f} us per request, "
            f"{median(by_cpu):.2f} x without"
        ),
        samples={"ratios": ratios, "by_cpu": by_cpu},
    )


def _connect_us(node: Node, plan: Plan, *, tls: bool) -> float:
    request = get_request("/kv-store/get_node_details")
    before = node.cpu_s()
    for _ in range(plan.connections):
        with node.client() as client:
            client.secured = tls
            client.ask(request)
    return (node.cpu_s() - before) / plan.connections * 1e6
