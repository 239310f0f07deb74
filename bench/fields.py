"""How long other clients wait while the fields of a large hash expire at once."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass

from twisted_kvs.core.pages.paths import path_of

from .load import key_name
from .merging import ITEMS_PER_FILL, VALUE, others_wait
from .processes import Node, Sandbox, start_replicas
from .redis import primary_first
from .report import Row
from .settling import BUSY_S, settle, wait_idle
from .wire import RedisLine, pipeline

WAIT_TARGET_MS = 200.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How many fields the hash has."""

    large: int = 100_000
    expire_after_s: int = 30
    """Long enough to give all fields their TTL, and later to drop them."""


QUICK = Plan(large=5000, expire_after_s=3)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure at three replicas."""
    nodes = primary_first(start_replicas(sandbox, redis=True))
    _fill(nodes, plan.large, "EX 90000")
    settle(nodes)
    yield _mass_expiry(nodes, plan)


def _fill(nodes: list[Node], size: int, option: str) -> None:
    """Write all fields of a hash in the order of its pages, which writes each once."""
    names = sorted(map(key_name, range(size)), key=lambda n: path_of(n.encode()))
    with closing(RedisLine(nodes[0].redis, BUSY_S)) as line:
        for at in range(0, size, ITEMS_PER_FILL):
            some = names[at : at + ITEMS_PER_FILL]
            fields = " ".join(f"{name} {VALUE}" for name in some)
            command = f"HSETEX hash:{size} {option} FIELDS {len(some)} {fields}"
            line.succeed(pipeline([command]), 1)


def _mass_expiry(nodes: list[Node], plan: Plan) -> Row:
    """Let all fields expire but one, so that the primary must write every page."""
    expires_s = int(time.time()) + plan.expire_after_s
    _fill(nodes, plan.large, f"EXAT {expires_s}")
    with closing(RedisLine(nodes[0].redis)) as line:
        line.succeed(pipeline([f"HSET hash:{plan.large} lasts {VALUE}"]), 1)
    time.sleep(max(expires_s - 1 - time.time(), 0))

    def work() -> None:
        time.sleep(plan.expire_after_s)

    what = f"while {plan.large} fields expire"
    found = others_wait("fields.wait", what, nodes, work, WAIT_TARGET_MS)
    wait_idle(nodes)
    return found
