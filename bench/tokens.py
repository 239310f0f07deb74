"""
Requests per second and CPU time of a node that needs tokens, against one that does not.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass, replace

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token

from .load import Order, get, prepare, put
from .pairs import Pairs, alternate
from .processes import Node, Sandbox
from .report import Row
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
    for kind, request in ("GET", get), ("PUT", put):
        orders = {
            "on": replace(on, request=request),
            "off": replace(off, request=request),
        }
        outcomes = alternate(orders, plan.turns)
        yield Pairs(outcomes["on"], outcomes["off"], "without").rate(
            f"tokens.{kind.lower()}", f"{kind} with a token, memory store"
        )


def _filled(
    sandbox: Sandbox, plan: Plan, settings: dict[str, str], token: str
) -> Order:
    """Start a node and write every key once; return an order to read them."""
    node = Node(sandbox, sandbox.address(), None, settings=settings).start()
    node.ready(request=get_request("/health/live"))
    order = Order([node], get, plan.seconds, token=token)
    with node.client() as client:
        for request in prepare(replace(order, together=500)):
            client.succeed(request)
    return order
