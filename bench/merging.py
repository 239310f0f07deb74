"""
Very large CRDTs: the cost of a command by the size of the value, and the waits for the
order of a sorted set.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass

from twisted_kvs.core.pages.paths import path_of

from .load import KEY, Order, key_name, value_text
from .pairs import Pairs, alternate
from .processes import Node, Sandbox, primary_first, start_replicas
from .report import Row, row, shown
from .settling import BUSY_S, settle, wait_idle
from .wire import RedisLine, get_request, pipeline

TARGET, SENT_TARGET_KB, WAIT_TARGET_MS = 1.5, 4.0, 100.0
VALUE = f"{'__rand_int__':x<20}"
READS = {"hget": f"HGET hash:SIZE {KEY}", "zrank": f"ZRANK zset:SIZE {KEY}"}
WRITES = {
    "hset": f"HSET hash:SIZE {KEY} {VALUE}",
    "sadd": f"SADD set:SIZE {KEY}",
    "zincrby": f"ZINCRBY zset:SIZE 1 {KEY}",
}
ITEMS_PER_FILL = 1000
PROBE_S = 0.005
PUSH_S = 0.02
"""With this pause between changes, no two of them share a message."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure, and how many members the values have."""

    turns: int = 5
    seconds: float = 1.0
    changes: int = 100
    ahead_s: float = 20.0
    """How long other clients go on after the first ZRANK: the replica that is next in
    line builds its summary meanwhile."""
    small: int = 1000
    large: int = 1_000_000


QUICK = Plan(turns=1, seconds=0.3, changes=10, ahead_s=1, large=20_000)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure at three replicas."""
    nodes = start_replicas(sandbox)
    empty_bytes, rng = nodes[0].rss_bytes(), random.Random(0)
    # The sorted set comes first, so that the memory is that of its order alone.
    _fill(nodes, plan, "ZADD zset", lambda name: f"{rng.randrange(10**6)} {name}")
    nodes[0].kill()
    yield from _first_rank("failover", nodes[1:], plan)
    for node in nodes:
        node.stop()
    for node in nodes:
        node.start()
    for node in nodes:
        node.until_serving()
    yield from _first_rank("restart", nodes, plan)
    nodes = primary_first(nodes)
    yield row(
        "merging.memory",
        f"memory of the primary for the order of {plan.large} members",
        (nodes[0].rss_bytes() - empty_bytes) / 2**20,
        unit=" MiB",
        besides=f"beyond the {shown(empty_bytes / 2**20)} MiB of an empty node",
    )
    _fill(nodes, plan, "HSET hash", lambda name: f"{name} {value_text(rng, 20)}")
    _fill(nodes, plan, "SADD set", str)
    yield from _by_size(nodes, plan)
    for name, form in WRITES.items():
        yield _sent(nodes, name, form.replace("SIZE", str(plan.large)), plan)


def _fill(
    nodes: list[Node], plan: Plan, command: str, item: Callable[[str], str]
) -> None:
    """Fill a value of each size in the order of its pages, which writes each once."""
    with closing(RedisLine(nodes[0].redis)) as line:
        for size in plan.small, plan.large:
            names = sorted(
                map(key_name, range(size)), key=lambda n: path_of(n.encode())
            )
            for at in range(0, size, ITEMS_PER_FILL):
                items = " ".join(map(item, names[at : at + ITEMS_PER_FILL]))
                _time_ms(nodes[0], line, f"{command}:{size} {items}")
    settle(nodes)


def _time_ms(node: Node, line: RedisLine, command: str) -> float:
    """Repeat a command with a reply of one line until it succeeds; return the time."""
    request, began = pipeline([command]), time.monotonic()
    return 1000 * (node.until("reply", lambda: line.succeed(request, 1))[0] - began)


def _others_wait(
    name: str, what: str, nodes: list[Node], work: Callable[[], object]
) -> Row:
    """Time the reads of another key at each node, from its first reply on."""

    def probe(node: Node) -> list[float]:
        with closing(RedisLine(node.redis)) as line:
            waits_ms = list[float]()
            while len(waits_ms) < 2 or not working.done():
                waits_ms.append(_time_ms(node, line, "EXISTS other"))
                time.sleep(PROBE_S)
            return waits_ms

    with ThreadPoolExecutor(len(nodes) + 1) as pool:
        working = pool.submit(work)
        waits_ms = list(pool.map(probe, nodes))
        working.result()
    return row(
        name,
        f"longest wait of other clients {what}",
        max(max(one[1:]) for one in waits_ms),
        unit=" ms",
        at_most=WAIT_TARGET_MS,
        besides=f"{sum(map(len, waits_ms))} reads; the first at each node does not "
        f"count, and took up to {shown(max(one[0] for one in waits_ms))} ms",
    )


def _first_rank(event: str, nodes: list[Node], plan: Plan) -> Iterator[Row]:
    ranks_ms = []

    def work() -> None:
        with closing(RedisLine(nodes[0].redis, BUSY_S)) as line:
            command = f"ZRANK zset:{plan.large} {key_name(0)}"
            ranks_ms.append(_time_ms(nodes[0], line, command))
        time.sleep(plan.ahead_s)

    yield _others_wait(f"merging.wait_{event}", f"after a {event}", nodes, work)
    wait_idle(nodes)
    what = f"first ZRANK after a {event}, {plan.large} members"
    yield row(f"merging.first_{event}", what, ranks_ms[0], unit=" ms")


def _by_size(nodes: list[Node], plan: Plan) -> Iterator[Row]:
    def order(form: str, size: int) -> Order:
        command = form.replace("SIZE", str(size))
        return Order(nodes, command, plan.seconds, keys=size, connections=1)

    for name, form in (READS | WRITES).items():
        orders = {size: order(form, size) for size in (plan.small, plan.large)}
        outcomes = alternate(orders, plan.turns)
        yield Pairs(outcomes[plan.large], outcomes[plan.small], str(plan.small)).cpu(
            f"merging.{name}_large",
            f"{name.upper()}, {plan.large} members, one connection, three replicas",
            at_most=TARGET if name != "hget" else None,
        )


def _sent(nodes: list[Node], name: str, form: str, plan: Plan) -> Row:
    """Count what the replicas receive from all peers, with the gossip meanwhile."""
    wait_idle(nodes)
    before, rng = [_received_bytes(node) for node in nodes[1:]], random.Random(0)
    with closing(RedisLine(nodes[0].redis)) as line:
        for _ in range(plan.changes):
            command = form.replace("__rand_int__", f"{rng.randrange(plan.large):012d}")
            # ZINCRBY replies with two lines.
            line.succeed(pipeline([command]), 2 if name == "zincrby" else 1)
            time.sleep(PUSH_S)
    after = [_received_bytes(node) for node in nodes[1:]]
    return row(
        f"merging.{name}_sent",
        f"sent to a replica for one {name.upper()}, {plan.large} members",
        max(b - a for a, b in zip(before, after, strict=True)) / plan.changes / 1000,
        unit=" kB",
        at_most=SENT_TARGET_KB,
        besides=f"mean of {plan.changes} changes",
    )


def _received_bytes(node: Node) -> float:
    with node.client() as client:
        text = client.succeed(get_request("/metrics")).body.decode()
    return float(text.partition("\nkvs_peer_received_bytes_total ")[2].split()[0])
