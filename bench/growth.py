"""
Whether a store stays level while keys come and go, and what a large store costs.

The keys come from this process: redis-benchmark cannot delete the key that it has set.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from itertools import count, cycle, islice, pairwise
from threading import Event, Thread

from .load import Order, key_name, put
from .loading import bulk_load
from .observing import median
from .pairs import Pairs, alternate
from .processes import Node, RunFailed, Sandbox, start_node, status
from .report import Row, row
from .wire import BrokenAnswer, RedisLine, pipeline

CONNECTIONS = 256
SAMPLE_S = 0.1
LEVEL = 1.3
"""The most versions in the last third of the writes, over the most in the middle third.
A store that removes nothing has 1.5."""
PUT_TARGET = 1.4
BULK_TARGET = 12.0
COMPACTED_S = 900.0
SET = f"SET {{key}} {'x' * 100}"
PASSING = {
    "ttl": ("a TTL of 1 s", [f"{SET} EX 1"], 1),
    "ttl_16": ("a TTL of 1 s, pipelines of 16", [f"{SET} EX 1"], 16),
    "del": ("SET and then DEL", [SET, "DEL {key}"], 1),
}
"""What the row says, the commands for each key, and how many are sent together."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    writes: int = 300_000
    keys: int = 1_000_000
    """Of the large store.  Its load is compared with a tenth, its PUTs with a
    hundredth."""
    turns: int = 3
    warm_s: float = 2.0
    seconds: float = 4.0
    judged: bool = True


QUICK = Plan(writes=3000, keys=10_000, turns=1, warm_s=0.1, seconds=0.3, judged=False)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure each on a new durable node."""
    for name in PASSING:
        node = start_node(sandbox)
        yield _level(node, name, plan)
        node.kill()
    yield from _large(sandbox, plan)


class _Sampler:
    """Asks a node how many versions it stores; in a thread, so the load goes on."""

    def __init__(self, node: Node) -> None:
        self.samples: list[tuple[float, int]] = []
        """Monotonic seconds, and versions."""
        self._node = node
        self._ended = Event()
        self._thread = Thread(target=self._sample)

    def __enter__(self) -> _Sampler:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def most(self, since: float, until: float) -> int:
        """Return the greatest sample of a period; 0 if it has none."""
        return max((n for at, n in self.samples if since <= at < until), default=0)

    def _sample(self) -> None:
        with self._node.client() as client:
            while not self._ended.wait(SAMPLE_S):
                # An overloaded node refuses this request, too.
                with suppress(BrokenAnswer, OSError):
                    versions = status(client).versions
                    self.samples.append((time.monotonic(), versions))


def _level(node: Node, name: str, plan: Plan) -> Row:
    what, forms, together = PASSING[name]
    written = refused = 0
    with ExitStack() as stack:
        lines = [
            stack.enter_context(closing(RedisLine(node.redis)))
            for _ in range(CONNECTIONS)
        ]
        sampler = stack.enter_context(_Sampler(node))
        replies, marks = _replies(lines, forms, together), [time.monotonic()]
        for third in 1, 2, 3:
            while written < plan.writes * third / 3:
                reply = next(replies)
                refused += reply.startswith(b"-")
                written += not reply.startswith(b"-")
                if refused > 10 * plan.writes:
                    raise RunFailed(f"{refused} writes were refused: {reply!r:.200}")
            marks.append(time.monotonic())
    first, middle, last = (sampler.most(*period) for period in pairwise(marks))
    if plan.judged and not (middle and last):
        raise RunFailed(f"{what}: the node has refused to tell its status")
    return row(
        f"growth.{name}",
        f"stored in the last third of {plan.writes} writes of new keys with {what}",
        last / max(middle, 1),
        unit=" x middle third",
        at_most=LEVEL,
        judged=plan.judged,
        besides=(
            f"at most {first}, {middle} and {last} versions in the thirds; "
            f"{written / (marks[-1] - marks[0]):.0f} writes/s from "
            f"{CONNECTIONS} connections, {refused} refused"
        ),
        samples={"versions": sampler.samples, "thirds": marks},
    )


def _replies(
    lines: list[RedisLine], forms: list[str], together: int
) -> Iterator[bytes]:
    """Keep all connections busy with commands for new keys; yield their replies."""
    # An odd factor permutes the numbers, so the keys are new and scattered.
    keys = (key_name(number * 2654435761 % 2**32) for number in count())
    scripts = [(form.format(key=key) for key in keys for form in forms) for _ in lines]
    for at, (line, script) in enumerate(cycle(zip(lines, scripts, strict=True))):
        replies = line.read(together) if at >= len(lines) else []
        line.send(pipeline(islice(script, together)))
        yield from replies


def _large(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    tenth_s = []
    for _ in range(plan.turns):
        node = start_node(sandbox)
        tenth_s.append(_load_scattered(node, plan.keys // 10))
        node.kill()
    large, small = start_node(sandbox), start_node(sandbox)
    large_s = _load_scattered(large, plan.keys)
    yield row(
        "growth.bulk",
        f"time of a bulk load of {plan.keys} keys in scattered order",
        large_s / median(tenth_s),
        unit=f" x {plan.keys // 10} keys",
        at_most=BULK_TARGET,
        judged=plan.judged,
        besides=f"{large_s:.1f} s against {min(tenth_s):.1f} to {max(tenth_s):.1f} s",
        samples={"large_s": large_s, "tenth_s": tenth_s},
    )
    _load_scattered(small, plan.keys // 100)
    orders = {}
    for node, keys in (large, plan.keys), (small, plan.keys // 100):
        _until_compacted(node)
        orders[keys] = Order([node], put, plan.seconds, plan.warm_s, keys=keys)
    many, few = alternate(orders, plan.turns).values()
    yield Pairs(many, few, f"{plan.keys // 100} keys").cpu(
        "growth.put",
        f"a PUT with {plan.keys} keys, 32 connections",
        at_most=PUT_TARGET if plan.judged else None,
    )


def _load_scattered(node: Node, keys: int) -> float:
    """Load so many keys in random order; return the seconds that it took."""
    numbers = random.Random(0).sample(range(keys), keys)
    began = time.perf_counter()
    bulk_load(node, map(key_name, numbers))
    return time.perf_counter() - began


def _until_compacted(node: Node) -> None:
    with node.client() as client:

        def compacted() -> bool | None:
            found = status(client)
            return found.floor == found.version_vector or None

        node.until("end of compaction", compacted, within_s=COMPACTED_S, every_s=0.2)
