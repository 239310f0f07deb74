"""A node of this checkout against one of another checkout, release or interpreter."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

from tests.process.harness import PROJECT

from .alternatives import installation_of
from .load import KEY, REDIS_GET, REDIS_SET, Order, fill, get, key_batches, put
from .merging import VALUE
from .pairs import side_by_side
from .processes import OURS, Installation, Node, Sandbox, start_node, start_replicas
from .report import Row
from .settling import until_compacted
from .wire import RedisLine, pipeline

KEYS, FIELDS = 1000, 10
INCR = f"INCR count:{KEY}"
HGET, HSET = f"HGET small:{KEY} f0", f"HSET small:{KEY} f0 {VALUE}"
WHOLE_HASH = f"HSET small:{KEY} " + " ".join(f"f{at} {VALUE}" for at in range(FIELDS))
LONG_SET, LONG_KEYS = f"SET long:{KEY} {'v' * 20_000}", 500
"""It overwrites values that a lookup leaves unread."""
REQUESTS: dict[str, Callable[[str, str], bytes] | str] = {
    "HTTP GET": get,
    "Redis GET": REDIS_GET,
    "Redis HGET": HGET,
    "HTTP PUT": put,
    "Redis SET": REDIS_SET,
    "Redis SET EX": f"{REDIS_SET} EX 600",
    "Redis INCR": INCR,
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
    """A directory, the wheel of the last release, or an interpreter."""
    turns: int = 7
    seconds: float = 2.0
    only_hops: bool = False


QUICK = Plan(turns=1, seconds=0.5)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure one kind of request after the other."""
    other = installation_of(sandbox, plan.checkout)
    if plan.only_hops:
        yield from _hop(sandbox, other, plan)
        return
    ours = start_node(sandbox)
    theirs = start_node(sandbox, installation=other)
    for node in ours, theirs:
        fill(node)
        _write_each_key(node, WHOLE_HASH, KEYS)
    for what, request in REQUESTS.items():
        order = Order([ours], request, plan.seconds)
        if request in (HGET, HSET):
            order = replace(order, keys=KEYS)
        elif request == LONG_SET:
            order = replace(order, keys=LONG_KEYS)
        if request in (INCR, LONG_SET):
            # Else each node would have the keys that its own load happens to draw.
            for node in ours, theirs:
                _write_each_key(node, str(request), order.keys)
        reference = replace(order, servers=[theirs])
        yield side_by_side(order, reference, other.name, plan.turns).cpu(
            f"against.{what.lower().replace(' ', '_')}", f"{what}, 32 connections"
        )
    yield from _hop(sandbox, other, plan)
    yield _lone_set_in_memory(sandbox, other, plan)


def _write_each_key(node: Node, command: str, keys: int) -> None:
    """Run a command with a reply of one line for each key that its load can draw."""
    with closing(RedisLine(node.redis)) as line:
        for batch in key_batches(keys, 100):
            commands = [command.replace(KEY, name) for name, _ in batch]
            line.succeed(pipeline(commands), len(commands))
    # Else the load would pay for it, and more at the node that was written last.
    until_compacted(node)


def _hop(sandbox: Sandbox, other: Installation, plan: Plan) -> Iterator[Row]:
    """Let one waiting client use three nodes: the primary, or another replica."""
    ours, theirs = (start_replicas(sandbox, installation=one) for one in (OURS, other))
    for nodes in ours, theirs:
        fill(nodes[0], HOP_KEYS)
    for name, (what, request) in HOPS.items():
        # The client connects to the first node of its order.
        step = -1 if name.startswith("hop") else 1
        order = Order(ours[::step], request, plan.seconds, keys=HOP_KEYS, connections=1)
        reference = replace(order, servers=theirs[::step])
        yield side_by_side(order, reference, other.name, plan.turns).cpu(
            f"against.{name}", f"{what}, one connection"
        )
    for node in *ours, *theirs:
        node.stop()


def _lone_set_in_memory(sandbox: Sandbox, other: Installation, plan: Plan) -> Row:
    ours, theirs = (
        start_node(sandbox, {"KVS_DATA_DIR": ""}, installation=one)
        for one in (OURS, other)
    )
    for node in ours, theirs:
        fill(node)
    order = Order([ours], REDIS_SET, plan.seconds, connections=1)
    reference = replace(order, servers=[theirs])
    pairs = side_by_side(order, reference, other.name, plan.turns)
    for node in ours, theirs:
        node.stop()
    return pairs.cpu("against.memory_set", "a SET without a directory, one connection")
