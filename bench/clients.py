"""
The client library next to treq, httpx and redis-py, each against a server of its own.

Each client is a process that reads a value again and again over one connection.  Short
runs take turns, as in ``throughput``.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from importlib.util import find_spec
from resource import RUSAGE_CHILDREN, getrusage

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
GET_MS = 200.0
"""Target for a command on an idle machine."""
IMPORT = (
    "import time; t = time.perf_counter(); import {}; print(time.perf_counter() - t)"
)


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
    # As in an installed package, bytecode is at hand.
    bytecode = str(sandbox.directory / "bytecode")
    environ = {**os.environ, "PYTHONPYCACHEPREFIX": bytecode}
    environ.pop("PYTHONDONTWRITEBYTECODE", None)
    yield from _imports(environ, plan)
    yield _command(environ, node.address.name, plan)


def _run(sandbox: Sandbox, kind: str, server: str, seconds: float) -> dict[str, float]:
    arguments = ["-m", "bench.client_loop", kind, server, str(seconds)]
    process = sandbox.spawn(arguments, piped=True)
    told: dict[str, float] = json.loads(sandbox.output(process, seconds + 30))
    return told


def _imports(environ: Mapping[str, str], plan: Plan) -> Iterator[Row]:
    for module in ("twisted_kvs.client", "http.client", "treq"):
        command = [sys.executable, "-c", IMPORT.format(module)]
        times = [
            1000 * float(subprocess.check_output(command, env=environ))
            for _ in range(plan.turns + 1)
        ]
        # The first one has compiled it.
        yield row(
            f"clients.import_{module.replace('.', '_')}",
            f"import {module}",
            median(times[1:]),
            unit=" ms",
            samples={"ms": times},
        )


def _command(environ: Mapping[str, str], name: str, plan: Plan) -> Row:
    """Time the whole process of ``kvs get``, and how much of it is not ours."""
    main = "from twisted_kvs.cli.main import main; main()"
    runs = {
        "kvs get": [main, "get", KEY, "--node", name],
        "python": ["pass"],
        "click": ["import click"],
    }
    times_ms: list[float] = []
    cpu_ms: dict[str, list[float]] = {kind: [] for kind in runs}
    for _ in range(2 * plan.turns + 1):
        for kind, arguments in runs.items():
            command = [sys.executable, "-c", *arguments]
            before, began = getrusage(RUSAGE_CHILDREN), time.perf_counter()
            subprocess.run(command, env=environ, stdout=subprocess.DEVNULL, check=True)
            if kind == "kvs get":
                times_ms.append(1000 * (time.perf_counter() - began))
            after = getrusage(RUSAGE_CHILDREN)
            used_s = after.ru_utime - before.ru_utime + after.ru_stime - before.ru_stime
            cpu_ms[kind].append(1000 * used_s)
    used = {kind: f"{median(each[1:]):.0f} ms" for kind, each in cpu_ms.items()}
    return row(
        "clients.kvs_get",
        "kvs get, from start to end",
        median(times_ms[1:]),
        unit=" ms",
        at_most=GET_MS,
        besides=f"CPU {used['kvs get']}; Python alone {used['python']}, with click "
        f"{used['click']}",
        samples={"ms": times_ms, "cpu_ms": cpu_ms},
    )
