"""What one real shop sends over its line, and how long that takes."""

from __future__ import annotations

import gzip
import math
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from random import Random
from threading import Event

from .offices import (
    CHECK_REPORT_S,
    COPY_S,
    Linked,
    ask,
    linked_shop,
    redis_of,
    start_office,
    store,
    wait_s,
)
from .processes import Node, RunFailed, Sandbox
from .report import Row, row
from .wire import pipeline

BYTES_PER_S = 64_000 / 8
RECORD_BYTES = 200
"""The size of each key of a backlog, with its value."""
GIVE_UP_FACTOR = 3
"""A backlog has not arrived if it takes this many times what its bytes need, and a
minute."""
ORDER_EVERY_S, ORDER_BYTES, HOUR_S = 3.0, 300_000, 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    backlog_bytes: int = 1_000_000
    fields: int = 100_000
    changes: int = 5
    keys: int = 100_000
    first_s: float = 30.0
    """The bytes of a refused order in this time are counted once for the hour."""
    steady_s: float = 150.0
    """The rate in this time, which follows, is taken for the rest of the hour."""
    judged: bool = True


QUICK = Plan(
    backlog_bytes=20_000,
    fields=3000,
    changes=1,
    keys=2000,
    first_s=2,
    steady_s=2,
    judged=False,
)


def pulled_backlog(sandbox: Sandbox, plan: Plan) -> list[Row]:
    """Measure a backlog of prices, and the orders during its copy."""
    with linked_shop(start_office(sandbox), bytes_per_s=BYTES_PER_S) as link:
        return _backlog(link, "pull", plan)


def pushed_backlog(sandbox: Sandbox, plan: Plan) -> list[Row]:
    """Measure a backlog of sales, and the orders during its copy."""
    with linked_shop(start_office(sandbox), bytes_per_s=BYTES_PER_S) as link:
        return _backlog(link, "push", plan)


def _records(prefix: str, size: int) -> dict[str, str]:
    """Return keys and values that gzip shrinks to about half."""
    rng, keys = Random(0), [f"{prefix}{n:06}" for n in range(size // RECORD_BYTES)]
    return {
        key: rng.randbytes(RECORD_BYTES).hex()[RECORD_BYTES + len(key) :]
        for key in keys
    }


def _backlog(link: Linked, kind: str, plan: Plan) -> list[Row]:
    source, target, prefix, renamed = (
        (link.office, link.shop, "price:", "")
        if kind == "pull"
        else (link.shop, link.office, "sale:", "real:")
    )
    records = _records(prefix, plan.backlog_bytes)
    compressed = len(gzip.compress("".join(map("".join, records.items())).encode()))
    need_s, line = compressed / BYTES_PER_S, link.line
    line.cut()
    store(source, "MSET", records.items())
    line.heal()
    # The clock starts when the shop dials, so its backoff does not count.
    _, began = link.shop.until("new connection", lambda: line.dialled_at)
    before, has_ended = line.bytes, Event()
    with ThreadPoolExecutor() as threads:
        ordering = threads.submit(_order_until, link, has_ended)
        try:
            has_all = _has_all(target, [renamed + key for key in records])
            waited_s = wait_s(has_all, GIVE_UP_FACTOR * need_s + 60, 0.2)
            took_s = waited_s if waited_s == math.inf else time.monotonic() - began
            carried = line.bytes - before
        finally:
            has_ended.set()
    orders_s = ordering.result()
    return [
        row(
            f"links.backlog-{kind}",
            f"--{kind}: a backlog of {plan.backlog_bytes / 1e6:g} MB at 64 kbit/s",
            took_s / need_s,
            unit=" x its gzip",
            at_most=1.5,
            judged=plan.judged,
            besides=f"{took_s:.0f} s against {need_s:.0f} s; the line has carried "
            f"{carried / 1000:.0f} kB for {compressed / 1000:.0f} kB",
            samples={"took_s": took_s, "need_s": need_s, "carried": carried},
        ),
        row(
            f"links.order-{kind}",
            f"--{kind}: the slowest order during that copy",
            max(orders_s),
            unit=" s",
            at_most=15,
            judged=plan.judged,
            besides=f"{len(orders_s)} orders, the fastest {min(orders_s):.1f} s",
            samples={"orders_s": orders_s},
        ),
    ]


def _has_all(node: Node, missing: list[str]) -> Callable[[], bool]:
    """Return a function that asks a node for the last keys that it has lacked."""

    def has_all() -> bool:
        with redis_of(node) as line:
            while some := missing[-100:]:
                exists = pipeline([f"EXISTS {' '.join(some)}"])
                if line.succeed(exists, 1) != [b":%d" % len(some)]:
                    return False
                del missing[-100:]
        return True

    return has_all


def _order_until(link: Linked, has_ended: Event) -> list[float]:
    """Send one order after the other; return how long each has taken."""
    taken_s: list[float] = []
    with redis_of(link.office) as office:

        def has_arrived() -> bool:
            return int(office.succeed(pipeline(["LLEN orders"]), 1)[0][1:]) > len(
                taken_s
            )

        while not taken_s or not has_ended.wait(ORDER_EVERY_S):
            ask(link.shop, f"LPUSH orders order-{len(taken_s)}")
            taken_s.append(wait_s(has_arrived, COPY_S, 0.05))
    return taken_s


def refused_order(sandbox: Sandbox, plan: Plan) -> list[Row]:
    """Count the bytes of a link whose next order is too large for head office."""
    office = start_office(sandbox, {"KVS_VALUE_BYTES_MAX": "256KiB"})
    with linked_shop(office) as link, redis_of(link.shop) as shop:
        counts, order = [link.line.bytes], Random(0).randbytes(ORDER_BYTES)
        head = b"*3\r\n$5\r\nLPUSH\r\n$6\r\norders\r\n$%d\r\n" % len(order)
        shop.succeed(head + order + b"\r\n", 1)
        for seconds in plan.first_s, plan.steady_s:
            time.sleep(seconds)
            counts.append(link.line.bytes)
        if plan.judged and (link.state(), ask(office, "LLEN orders")) != (
            "behind",
            b":0",
        ):
            raise RunFailed("head office has not refused the large order")
    first, per_s = counts[1] - counts[0], (counts[2] - counts[1]) / plan.steady_s
    return [
        row(
            "links.refused-order",
            f"a refused order of {ORDER_BYTES // 1000} kB: bytes in an hour",
            (first + per_s * (HOUR_S - plan.first_s)) / 1e6,
            unit=" MB",
            at_most=1,
            judged=plan.judged,
            besides=f"{first / 1000:.0f} kB in the first {plan.first_s:g} s; the rest "
            f"is extrapolated from {per_s:.0f} bytes/s in {plan.steady_s:g} s",
            samples={"bytes": counts},
        )
    ]


def changed_field(sandbox: Sandbox, plan: Plan) -> list[Row]:
    """Change single fields of a large hash that a shop pulls."""
    office = start_office(sandbox)
    store(office, "HSET price:all", ((f"item{n}", "19.99") for n in range(plan.fields)))
    sizes, taken_s = [], []
    with linked_shop(office) as link:
        whole = b":%d" % plan.fields
        link.shop.until(
            "first copy",
            lambda: ask(link.shop, "HLEN price:all") == whole or None,
            within_s=COPY_S,
            every_s=0.2,
        )
        link.until_live()
        for number in range(plan.changes):
            before = link.line.bytes
            taken_s.append(_change_s(link, f"price:all item{number * 499}"))
            time.sleep(1)  # What follows the change counts, too.
            sizes.append(link.line.bytes - before)
    office.stop()
    what = (
        f"one changed field in a hash of {plan.fields:,}, the worst of {plan.changes}"
    )
    return [
        row(
            f"links.field-{name}",
            f"{what}: {name}",
            max(samples),
            unit=unit,
            at_most=limit,
            judged=plan.judged,
            samples={name: samples},
        )
        for name, samples, unit, limit in (
            ("bytes", [size / 1000 for size in sizes], " kB", 10),
            ("time", taken_s, " s", 1),
        )
    ]


def _change_s(link: Linked, key_and_field: str) -> float:
    """Set a field at head office; return how long the shop has its old value."""
    with redis_of(link.office) as office, redis_of(link.shop) as shop:

        def has_arrived() -> bool:
            return shop.succeed(pipeline([f"HGET {key_and_field}"]), 2)[1] == b"24.99"

        office.succeed(pipeline([f"HSET {key_and_field} 24.99"]), 1)
        return wait_s(has_arrived, COPY_S, 0.01)


def equal_check(sandbox: Sandbox, plan: Plan) -> list[Row]:
    """Run ``kvs link check`` on a mirror that needs no repair."""
    office, keys = start_office(sandbox), [f"price:{n}" for n in range(plan.keys)]
    store(office, "MSET", ((key, "19.99") for key in keys))
    with linked_shop(office, report_s=CHECK_REPORT_S) as link:
        has_all = _has_all(link.shop, keys)
        link.shop.until("copy", lambda: has_all() or None, within_s=COPY_S, every_s=0.2)
        link.until_live()
        before, began, cpu_s = link.line.bytes, time.monotonic(), office.cpu_s()
        link.check()
        size, took_s = link.line.bytes - before, time.monotonic() - began
        cpu_s = office.cpu_s() - cpu_s
    office.stop()
    return [
        row(
            "links.check",
            f"checking an equal mirror of {plan.keys:,} keys",
            size / 1000,
            unit=" kB",
            at_most=100,
            judged=plan.judged,
            besides=f"{took_s:.1f} s; {cpu_s:.2f} s of CPU at head office",
            samples={"took_s": took_s, "cpu_s": cpu_s},
        )
    ]
