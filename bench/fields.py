"""The TTLs of hash fields: their cost by the size of the hash, and a mass expiry."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass

from twisted_kvs.core.pages.paths import path_of

from .load import KEY, Order, key_name
from .merging import ITEMS_PER_FILL, VALUE, others_wait
from .pairs import Pairs, alternate
from .processes import Node, Sandbox, start_replicas
from .redis import primary_first
from .report import Row
from .settling import BUSY_S, settle, wait_idle
from .wire import RedisLine, pipeline

TARGET, WAIT_TARGET_MS = 2.0, 200.0
COMMANDS = {
    "hget": f"HGET hash:SIZE {KEY}",
    "httl": f"HTTL hash:SIZE FIELDS 1 {KEY}",
    "hlen": "HLEN hash:SIZE",
    "hexpire": f"HEXPIRE hash:SIZE 90000 FIELDS 1 {KEY}",
    "hsetex": f"HSETEX hash:SIZE EX 90000 FIELDS 1 {KEY} {VALUE}",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure, and how many fields the hashes have."""

    turns: int = 5
    seconds: float = 0.7
    small: int = 1000
    large: int = 100_000
    expire_after_s: int = 30
    """Long enough to give all fields their TTL, and later to drop them."""


QUICK = Plan(turns=1, seconds=0.2, large=5000, expire_after_s=3)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure at three replicas."""
    nodes = primary_first(start_replicas(sandbox, redis=True))
    for size in plan.small, plan.large:
        _fill(nodes, size, "EX 90000")
    settle(nodes)
    for name, form in COMMANDS.items():
        orders = {
            size: Order(
                nodes,
                form.replace("SIZE", str(size)),
                plan.seconds,
                keys=size,
                connections=1,
            )
            for size in (plan.small, plan.large)
        }
        outcomes = alternate(orders, plan.turns)
        yield Pairs(
            outcomes[plan.large], outcomes[plan.small], str(plan.small)
        ).latency(
            f"fields.{name}", f"{name.upper()}, {plan.large} fields", at_most=TARGET
        )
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
