"""
What a commit of overwritten keys writes to the disk.

In this process, on a store as a node has it.  All that follows from the commits counts,
too: rows that are moved later, and checkpoints.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from dataclasses import dataclass

from twisted_kvs.core.payload import EMPTY_PAYLOAD

from .load import key_name, value_text
from .observing import median, written_bytes
from .preload import Contents, Store, make_stores
from .processes import Sandbox
from .report import Row, row, shown

WRITES = 25
TARGET_KEYS = 10_000
TARGET_KIB = 150


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    commits: int = 2000
    sizes: tuple[int, ...] = (TARGET_KEYS, 100_000)


QUICK = Plan(commits=400, sizes=(TARGET_KEYS,))


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Overwrite random keys in stores of each size."""
    for keys in plan.sizes:
        address, parent = sandbox.address(), sandbox.directory / f"commits-{keys}"
        parent.mkdir()
        (directory,) = make_stores(parent, [address], Contents(keys=keys), holders=1)
        store = Store(directory, address.name, view=[address], replicas=1)
        rng, before = random.Random(0), written_bytes()
        took_ms = [_overwrite(store, keys, rng) * 1e3 for _ in range(plan.commits)]
        store.close()
        yield row(
            f"commits.{keys}",
            f"bytes written for a commit of {WRITES} overwritten keys of {keys:,}",
            (written_bytes() - before) / plan.commits / 1024,
            unit=" KiB",
            at_most=TARGET_KIB if keys == TARGET_KEYS else None,
            besides=(
                f"p50 {shown(median(took_ms))} ms, "
                f"mean {shown(sum(took_ms) / plan.commits)} ms, "
                f"most {shown(max(took_ms))} ms"
            ),
            samples={"ms": took_ms},
        )


def _overwrite(store: Store, keys: int, rng: random.Random) -> float:
    """Write some of the keys; return the seconds that their commit took."""
    for number in rng.sample(range(keys), WRITES):
        value = f'"{value_text(rng, 100)}"'.encode()
        wall_us = time.time_ns() // 1000
        store.replica.put(key_name(number), value, EMPTY_PAYLOAD, wall_us=wall_us)
    began = time.perf_counter()
    store.commit()
    return time.perf_counter() - began
