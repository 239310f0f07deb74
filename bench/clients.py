"""
The client library next to treq, httpx and redis-py, each against a server of its own.

Each client is a process that reads a value again and again over one connection.  Short
runs take turns, as in ``throughput``.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from importlib.util import find_spec

from twisted_kvs.client import Client

from . import throughput
from .alternatives import start_redis
from .client_loop import KEY, LOOPS, VALUE
from .observing import median
from .processes import Node, Sandbox, installed
from .report import Row, row, without

PACKAGES = {"httpx": "httpx", "httpx, asyncio": "httpx", "redis-py": "redis"}
"""What other clients need, beside the packages of a node."""
OURS = ("Client", "AsyncClient", "TwistedClient")


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How long to measure."""

    turns: int = 5
    seconds: float = 2.0
    kinds: tuple[str, ...] = tuple(LOOPS)


PUBLISHED = Plan(kinds=(*OURS, "redis-py"))
QUICK = Plan(turns=1, seconds=0.5)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure; the rows are known at the end."""
    node = Node(sandbox, sandbox.address(), None).start()
    hello = throughput.start_hello(sandbox).address
    node.ready()
    with Client(node.address.name) as kvs:
        kvs.put(KEY, VALUE)
    servers = dict.fromkeys(LOOPS, hello.name) | dict.fromkeys(OURS, node.address.name)
    if installed("redis-server"):
        servers["redis-py"] = start_redis(sandbox).address.name
    else:
        del servers["redis-py"]
    missing = [kind for kind, name in PACKAGES.items() if find_spec(name) is None]
    found: dict[str, list[dict[str, float]]] = {
        kind: [] for kind in plan.kinds if kind in servers and kind not in missing
    }
    for _ in range(plan.turns):
        for kind, runs in found.items():
            runs.append(_run(sandbox, kind, servers[kind], plan.seconds))
    for kind in plan.kinds:
        name = f"clients.{kind.lower().replace(', ', '_')}"
        if kind not in found:
            yield without(name, f"{kind}, GET", PACKAGES[kind])
            continue
        per_s = [run["per_s"] for run in found[kind]]
        cpu_us = [run["cpu_us"] for run in found[kind]]
        yield row(
            name,
            f"{kind}, GET, one after the other",
            median(per_s),
            unit="/s",
            besides=f"CPU of the client {median(cpu_us):.0f} us",
            samples={"per_s": per_s, "cpu_us": cpu_us},
        )


def _run(sandbox: Sandbox, kind: str, server: str, seconds: float) -> dict[str, float]:
    arguments = ["-m", "bench.client_loop", kind, server, str(seconds)]
    process = sandbox.spawn(arguments, piped=True)
    told: dict[str, float] = json.loads(sandbox.output(process, seconds + 30))
    return told
