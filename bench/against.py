"""A node of this checkout against one of another checkout, or of a release."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from importlib.util import find_spec
from pathlib import Path
from shutil import unpack_archive

from tests.process.harness import PROJECT
from twisted_kvs.core.formats.protocol import LAST_RELEASE

from .load import KEY, REDIS_GET, REDIS_SET, Order, fill, get, put
from .merging import HGET, HSET, KEYS, fill_hashes
from .observing import cpu_s, median
from .pairs import side_by_side, spread
from .processes import Node, NotInstalled, Sandbox, start_node, start_replicas
from .redis import primary_first
from .report import Row, row, shown

ADD_S = 60.0
LONG_SET, LONG_KEYS = f"SET long:{KEY} {'v' * 20_000}", 500
"""It overwrites values that a lookup leaves unread."""
REQUESTS: dict[str, Callable[[str, str], bytes] | str] = {
    "HTTP GET": get,
    "Redis GET": REDIS_GET,
    "Redis HGET": HGET,
    "HTTP PUT": put,
    "Redis SET": REDIS_SET,
    "Redis SET EX": f"{REDIS_SET} EX 600",
    "Redis INCR": f"INCR count:{KEY}",
    "Redis HSET": HSET,
    "Redis SET of 20 kB": LONG_SET,
}
"""Reads come first: the work that writes leave behind would count for them."""
HOPS = {
    "hop_get": ("a forwarded GET", REDIS_GET),
    "hop_exists": ("a forwarded EXISTS", f"EXISTS {KEY}"),
    "hop_set": ("a forwarded SET", REDIS_SET),
    "primary_set": ("a SET at the primary", REDIS_SET),
}
"""The rows with three nodes."""
HOP_KEYS = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to compare with, and how long."""

    checkout: Path = PROJECT
    """A directory, or the wheel of the last release."""
    turns: int = 7
    seconds: float = 2.0
    jobs: int = 500
    only_hops: bool = False


QUICK = Plan(turns=1, seconds=0.5, jobs=50)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one kind of request after the other."""
    if plan.checkout.is_file():
        unpack_archive(plan.checkout, sandbox.directory / LAST_RELEASE, "zip")
        plan = replace(plan, checkout=sandbox.directory / LAST_RELEASE)
    if plan.only_hops:
        yield from _hop(sandbox, plan)
        return
    # On a slow machine, BullMQ's jobs exceed the default limit of a transaction.
    settings = {"KVS_SCRIPT_CPU_S": "1"}
    ours = start_node(sandbox, settings)
    theirs = start_node(sandbox, settings | {"PYTHONPATH": str(plan.checkout)})
    for node in ours, theirs:
        fill(node)
        fill_hashes(node)
    for what, request in REQUESTS.items():
        order = Order([ours], request, plan.seconds)
        if request in (HGET, HSET):
            order = replace(order, keys=KEYS)
        elif request == LONG_SET:
            order = replace(order, keys=LONG_KEYS)
        reference = replace(order, servers=[theirs])
        yield side_by_side(order, reference, plan.checkout.name, plan.turns).cpu(
            f"against.{what.lower().replace(' ', '_')}", f"{what}, 32 connections"
        )
    yield from _hop(sandbox, plan)
    yield _lone_set_in_memory(sandbox, plan)
    if find_spec("bullmq") is None:
        raise NotInstalled("bullmq")
    pairs = [(_add_s(ours, plan), _add_s(theirs, plan)) for _ in range(plan.turns)]
    ratios = [one / other for one, other in pairs]
    yield row(
        "against.bullmq",
        f"CPU of the {plan.jobs} jobs that BullMQ adds at once",
        median(ratios),
        unit=f" x {plan.checkout.name}",
        besides=f"{spread(ratios)}; {shown(median([one for one, _ in pairs]))} s",
    )


def _hop(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Let one waiting client use three nodes: the primary, or another replica."""
    ours, theirs = (
        primary_first(start_replicas(sandbox, redis=True, settings=settings))
        for settings in ({}, {"PYTHONPATH": str(plan.checkout)})
    )
    for nodes in ours, theirs:
        fill(nodes[0], HOP_KEYS)
    for name, (what, request) in HOPS.items():
        # The client connects to the first node of its order.
        step = -1 if name.startswith("hop") else 1
        order = Order(ours[::step], request, plan.seconds, keys=HOP_KEYS, connections=1)
        reference = replace(order, servers=theirs[::step])
        yield side_by_side(order, reference, plan.checkout.name, plan.turns).cpu(
            f"against.{name}", f"{what}, one connection"
        )
    for node in *ours, *theirs:
        node.stop()


def _lone_set_in_memory(sandbox: Sandbox, plan: Plan) -> Row:
    ours, theirs = (
        start_node(sandbox, {"KVS_DATA_DIR": "", "PYTHONPATH": str(checkout)})
        for checkout in (PROJECT, plan.checkout)
    )
    for node in ours, theirs:
        fill(node)
    order = Order([ours], REDIS_SET, plan.seconds, connections=1)
    reference = replace(order, servers=[theirs])
    pairs = side_by_side(order, reference, plan.checkout.name, plan.turns)
    for node in ours, theirs:
        node.stop()
    return pairs.cpu("against.memory_set", "a SET without a directory, one connection")


def _add_s(node: Node, plan: Plan) -> float:
    """Return the CPU time that a node and its Lua process take for BullMQ's jobs."""

    def spent_s() -> float:
        return sum(map(cpu_s, node.pids()))

    assert node.redis is not None
    before = spent_s()
    arguments = ["-m", "bench.bullmq_jobs", node.redis.name, str(plan.jobs)]
    node.sandbox.output(node.sandbox.spawn(arguments, piped=True), ADD_S)
    return spent_s() - before
