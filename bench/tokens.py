"""
Requests per second and CPU time of a node that needs tokens, against one that does not.

Short runs alternate; a ratio is that of two runs of the same turn, and the median of
the ratios counts.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace

from twisted_kvs.core.access_tokens import AccessToken, encode_token

from .load import Order, Outcome, write_requests
from .observing import median
from .processes import Node, RunFailed, Sandbox
from .report import Row, row
from .wire import get_request

SECRET = "only for this benchmark, on loopback".replace(" ", "-")


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 9
    seconds: float = 2.0


QUICK = Plan(turns=2, seconds=0.5)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure both nodes, which keep everything in memory."""
    auth_file = sandbox.directory / "auth"
    auth_file.write_text(SECRET)
    allowed = AccessToken(
        "bench", frozenset({"read", "write"}), "bench-", time.time() + 86400
    )
    off = _filled(sandbox, plan, {}, "")
    on = _filled(
        sandbox,
        plan,
        {"KVS_AUTH_FILE": str(auth_file)},
        encode_token(allowed, SECRET.encode()),
    )
    for kind in ("GET", "PUT"):
        pairs = [
            (_load(sandbox, on, kind, turn), _load(sandbox, off, kind, turn))
            for turn in range(plan.turns)
        ]
        yield _row(kind, pairs)


def _filled(
    sandbox: Sandbox, plan: Plan, settings: dict[str, str], token: str
) -> Order:
    """Start a node and write every key once; return an order to read them."""
    node = Node(sandbox, sandbox.address(), None, settings=settings).start()
    node.ready(request=get_request("/health/live"))
    order = Order(
        address=node.address,
        pids=[node.pid],
        kind="GET",
        token=token,
        seconds=plan.seconds,
    )
    with node.client() as client:
        for request in write_requests(replace(order, batch=500), random.Random(0)):
            client.ask(request)
    return order


def _load(sandbox: Sandbox, order: Order, kind: str, turn: int) -> Outcome:
    outcome = sandbox.load(replace(order, kind=kind, seed=turn))()
    if set(outcome.statuses) != {"200"}:
        raise RunFailed(f"{kind}: statuses {outcome.statuses}, want 200 only")
    return outcome


def _row(kind: str, pairs: list[tuple[Outcome, Outcome]]) -> Row:
    ratios = [on.per_s / off.per_s for on, off in pairs]
    by_cpu = [on.cpu_us / off.cpu_us for on, off in pairs]
    per_s = [[on.per_s, off.per_s] for on, off in pairs]
    cpu_us = [[on.cpu_us, off.cpu_us] for on, off in pairs]
    on_per_s, off_per_s = map(median, zip(*per_s, strict=True))
    on_us, off_us = map(median, zip(*cpu_us, strict=True))
    return row(
        f"tokens.{kind.lower()}",
        f"{kind} with a token, memory store",
        median(ratios),
        unit=" x without",
        besides=(
            f"{on_per_s:.0f}/s against {off_per_s:.0f}/s; CPU {on_us:.1f} us against "
            f"{off_us:.1f} us, {median(by_cpu):.2f} x"
        ),
        samples={"ratios": ratios, "by_cpu": by_cpu, "per_s": per_s, "cpu_us": cpu_us},
    )
