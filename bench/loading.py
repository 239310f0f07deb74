"""
Keys per second of a bulk load, against single PUTs, and the node's memory meanwhile.

Loads and PUTs alternate; a ratio is that of two runs of the same turn, and the median
of the ratios counts.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from http.client import HTTPConnection
from itertools import islice

from .load import Order, put, run
from .observing import cpu_s, median, rss_bytes
from .processes import Node, RunFailed, Sandbox, start_node
from .report import Row, row

VALUE = "v" * 100
PIECE_LINES = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    turns: int = 5
    seconds: float = 2.0
    keys: int = 100_000
    """In each load."""


QUICK = Plan(turns=2, seconds=0.5, keys=20_000)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure; the rows are known at the end."""
    node = start_node(sandbox)
    ratios, per_s, cpu_us, memory_mb = [], [], [], []
    for turn in range(plan.turns):
        alone = run(Order([node], put, plan.seconds))
        spent, began = cpu_s(node.pid), time.perf_counter()
        names = (f"{turn}/{number:08}" for number in range(plan.keys))
        memory_mb.append(bulk_load(node, names))
        per_s.append(plan.keys / (time.perf_counter() - began))
        cpu_us.append((cpu_s(node.pid) - spent) / plan.keys * 1e6)
        ratios.append(per_s[-1] / alone.per_s)
    node.stop()
    yield row(
        "loading.keys",
        f"keys per second of a bulk load, {plan.keys} keys",
        median(ratios),
        unit=" x PUT",
        besides=(
            f"{median(per_s):.0f} keys/s, CPU {median(cpu_us):.0f} us per key, memory "
            f"{memory_mb[0]:.0f} MB in the first load and {memory_mb[-1]:.0f} in the "
            "last"
        ),
        samples={
            "ratios": ratios,
            "per_s": per_s,
            "cpu_us": cpu_us,
            "memory_mb": memory_mb,
        },
    )


def bulk_load(node: Node, keys: Iterable[str]) -> float:
    """Load new keys; return the most memory that the node had meanwhile, in MB."""
    return load_lines(node, (f'{{"key":"{key}","value":"{VALUE}"}}\n' for key in keys))


def load_lines(node: Node, left: Iterator[str], at_once: int = PIECE_LINES) -> float:
    """Send the lines of a bulk load; return the node's most memory, in MB."""
    most = sent = 0

    def pieces() -> Iterator[bytes]:
        nonlocal most, sent
        while lines := list(islice(left, at_once)):
            sent += len(lines)
            most = max(most, rss_bytes(node.pid))
            yield "".join(lines).encode()

    connection = HTTPConnection(*node.address, timeout=120)
    headers = {"Content-Type": "application/x-ndjson"}
    connection.request("POST", "/v1/bulk", pieces(), headers, encode_chunked=True)
    answer = json.loads(connection.getresponse().read())
    connection.close()
    if answer.get("lines") != sent or answer.get("skipped"):
        raise RunFailed(f"a load has failed: {answer!r:.200}")
    return most / 1e6
