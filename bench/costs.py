"""
Three nodes against three of the last release, against etcd, and against younger ones.

Each part starts new clusters, which take turns.  Clients use the primary, and the CPU
time of all nodes counts.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial

from twisted_kvs.core.formats.protocol import LAST_RELEASE

from .alternatives import etcd_put, start_etcd, unpack_release
from .load import Order, fill, key_name, put
from .observing import median
from .pairs import Pairs, alternate, spread
from .preload import make_aged_stores
from .processes import Node, Sandbox, start_replicas
from .redis import primary_first
from .report import Row, row, shown
from .settling import settle, until_compacted
from .wire import RedisLine, pipeline

KEYS = 500
VALUE = "x" * 100
WAIT_S = 900.0
YOUNG, OLD = 20, 2000
"""Retired writers."""
MORE_MIB_MAX = 32

_Load = Callable[[list[Node]], float]
"""Loads a cluster; returns its CPU microseconds for one command or key."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    parts: tuple[str, ...] = ()
    """Names in ``PARTS``; none: all."""
    turns: int = 7
    seconds: float = 2.0
    commands: int = 600
    """Lone writes in a turn."""
    keys: int = 10_000


QUICK = Plan(turns=1, seconds=0.3, commands=100, keys=500)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one part after the other."""
    for name in plan.parts or PARTS:
        with Sandbox(parent=sandbox.directory) as own:
            yield from PARTS[name](own, plan)


def _with_release(sandbox: Sandbox) -> list[list[Node]]:
    return [
        primary_first(start_replicas(sandbox, redis=True, settings=settings))
        for settings in ({}, {"PYTHONPATH": str(unpack_release(sandbox))})
    ]


def _lone_put(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    pairs = _puts(sandbox, Order([], put, plan.seconds, keys=KEYS, connections=1), plan)
    for one, at_most in zip(pairs, (0.75, 1.6), strict=True):
        yield one.latency(f"costs.put_{one.than}", "a lone PUT", at_most=at_most)


def _many_puts(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    pairs = _puts(sandbox, Order([], put, 2 * plan.seconds, keys=plan.keys), plan)
    for one, at_least in zip(pairs, (None, 1.0), strict=True):
        name = f"costs.put_32_{one.than}"
        yield one.rate(name, "PUT, 32 connections", at_least=at_least)


def _puts(sandbox: Sandbox, order: Order, plan: Plan) -> list[Pairs]:
    etcd = replace(order, servers=start_etcd(sandbox, 3), request=etcd_put)
    ours, theirs = (replace(order, servers=one) for one in _with_release(sandbox))
    for one in ours, theirs:
        fill(one.servers[0], order.keys)
    found = alternate({"": ours, LAST_RELEASE: theirs, "etcd": etcd}, plan.turns)
    return [Pairs(found[""], found[than], than) for than in (LAST_RELEASE, "etcd")]


def _age(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    def puts(nodes: list[Node]) -> float:
        with nodes[0].client() as client:
            before = _cpu_us(nodes)
            for number in range(plan.commands):
                client.succeed(put(key_name(number), VALUE))
            return (_cpu_us(nodes) - before) / plan.commands

    clusters = []
    for writers in OLD, YOUNG:
        prepare = partial(make_aged_stores, sandbox.directory, writers=writers)
        nodes = primary_first(start_replicas(sandbox, redis=True, prepare=prepare))
        _send(nodes, _sets(plan.commands), together=100, left=plan.commands)
        clusters.append(nodes)
    sets = partial(_send, commands=_sets(plan.commands))
    for name, load in ("SET", sets), ("PUT", puts):
        what = f"a lone {name} with {OLD} retired writers"
        spent = _turns(clusters, load, plan.turns)
        yield _row(f"age_{name.lower()}", what, spent, 1.3, than=f"with {YOUNG}")


def _memory(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    fields = " ".join(f"m{number} {VALUE}" for number in range(20))
    hashes, mib = [f"h{number}" for number in range(plan.keys)], []
    for nodes in _with_release(sandbox):
        _send(nodes, _sets(plan.keys, "PX 1000"), together=250)
        _send(nodes, [f"HSET {one} {fields}" for one in hashes], together=100)
        settle(nodes)
        _send(nodes, [f"HGET {one} m0" for one in hashes], lines=2)
        mib.append([node.rss_bytes() / 2**20 for node in nodes])
    ours, theirs = map(max, mib)
    yield row(
        "costs.memory",
        f"memory of the largest node after reads of {plan.keys} hashes",
        ours - theirs,
        unit=f" MiB more than {LAST_RELEASE}",
        at_most=MORE_MIB_MAX,
        besides=f"{shown(ours)} MiB against {shown(theirs)} MiB",
        samples={"mib": mib},
    )


def _sets(keys: int, options: str = "") -> list[str]:
    return [f"SET {key_name(number)} {VALUE} {options}" for number in range(keys)]


def _send(
    nodes: list[Node],
    commands: list[str],
    *,
    together: int = 1,
    lines: int = 1,
    left: int | None = None,
) -> float:
    """
    Send commands in pipelines; return the nodes' CPU microseconds for one.

    :param lines: of a reply.
    :param left: also count compaction, until the nodes store so many versions.
    """
    with closing(RedisLine(nodes[0].redis, WAIT_S)) as line:
        before = _cpu_us(nodes)
        for at in range(0, len(commands), together):
            some = commands[at : at + together]
            line.succeed(pipeline(some), lines * len(some))
    time.sleep(0.1)  # The last pushes count, too.
    if left is not None:
        for node in nodes:
            until_compacted(node, left)
    return (_cpu_us(nodes) - before) / len(commands)


def _cpu_us(nodes: list[Node]) -> float:
    return sum(node.cpu_s() for node in nodes) * 1e6


def _turns(clusters: list[list[Node]], load: _Load, turns: int) -> list[list[float]]:
    return [[load(nodes) for nodes in clusters] for _ in range(turns)]


def _row(name: str, what: str, us: list[list[float]], most: float, than: str) -> Row:
    ratios = [one / other for one, other in us]
    ours, theirs = map(median, zip(*us, strict=True))
    return row(
        f"costs.{name}",
        f"CPU of {what}",
        median(ratios),
        unit=f" x {than}",
        at_most=most,
        besides=f"{spread(ratios)}; {shown(ours)} us against {shown(theirs)} us",
        samples={"us": us},
    )


PARTS = {
    "age": _age,
    "memory": _memory,
    "put": _lone_put,
    "put-32": _many_puts,
}
"""Those that need etcd and wrk come last: a missing program ends the measurement."""
