"""
What many shops cost one node at head office, with TLS and tokens.

The shops are those of ``shops.py``.  Each fleet has the machine for itself: a busy
machine changes how many prices travel together, and so the CPU time.
"""

from __future__ import annotations

import json
import select
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, replace
from itertools import count
from threading import Event
from typing import Any, NamedTuple

import msgspec

from twisted_kvs.core.formats.protocol import LAST_RELEASE
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls.reports import REPORT_S
from twisted_kvs.links.shop.link import LINK_POLL_S
from twisted_kvs.links.status import LinkStatus

from .alternatives import unpack_release
from .observing import median, percentile
from .offices import (
    ADDED,
    CHECK_REPORT_S,
    linked_shop,
    operate,
    redis_of,
    signed,
    start_office,
    store,
)
from .processes import OURS, READY_S, Installation, Node, RunFailed, Sandbox
from .report import Row, row
from .wire import BrokenAnswer, Client, get_request, key_path, pipeline, put_request

PARTS = "shops", "shops-hash", "returns", "operate"
PRICES, PRICES_PER_S, OFFERS = 1000, 10, 100
TELL_S, DAY_S = 300.0, 86_400
RETURNS = {"cut": "after a short cut", "cut-and-forget": "for a full copy each"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    shops: int = 1000
    fields: int = 30_000
    """Of the hash that has the prices in ``shops-hash``."""
    seconds: float = REPORT_S + LINK_POLL_S
    """Of each load: shops report and get checkpoints in waves of this period."""
    judged: bool = True


QUICK = Plan(shops=20, fields=3000, seconds=0.5, judged=False)


class _Prices(NamedTuple):
    """How head office stores its prices."""

    command: str
    """Sets some prices, if their names and values follow."""
    prefix: str
    number: int


_KEYS = _Prices("MSET", "price:", PRICES)


class _Load(NamedTuple):
    """What changing prices cost head office."""

    percent: float
    """Of a core."""
    memory_mib: float
    lags_s: list[float]
    refused: int
    """How many requests of shops head office has refused or not answered."""
    check_s: float
    """The CPU time of one check, which each shop makes once a day."""
    shops: int

    @property
    def with_checks_percent(self) -> float:
        return self.percent + 100 * self.shops * self.check_s / DAY_S

    def __str__(self) -> str:
        return (
            f"{self.percent:.1f} % without the checks of {self.check_s:.2f} s, "
            f"{self.memory_mib:.0f} MiB, lag {median(self.lags_s):.2f} s"
        )


class _Fleet:
    """A head office, and the process with its shops."""

    def __init__(self, office: Node, plan: Plan, *words: str) -> None:
        self.office = office
        arguments = ["-m", "bench.shops", office.address.name, str(plan.shops), *words]
        self._shops = office.sandbox.spawn(arguments, piped=True)
        if self.tell("live")[1] < plan.shops:
            raise RunFailed("not all shops have got their first copy")

    def tell(self, command: str) -> Any:
        """Return the answer of the shops to a command."""
        shops = self._shops
        assert shops.stdin and shops.stdout
        shops.stdin.write(f"{command}\n".encode())
        shops.stdin.flush()
        is_ready = select.select([shops.stdout], [], [], TELL_S)[0]
        if not (is_ready and (line := shops.stdout.readline())):
            raise RunFailed(f"the shops have not answered '{command}'")
        return json.loads(line)


@contextmanager
def _office(
    parent: Sandbox, prices: _Prices, installation: Installation = OURS
) -> Iterator[Node]:
    """Start a head office with prices; all processes of its sandbox end with it."""
    with Sandbox(parent=parent.directory) as sandbox:
        office = start_office(sandbox, installation=installation)
        names = (f"{prices.prefix}{number}" for number in range(prices.number))
        store(office, prices.command, ((name, "19.99") for name in names))
        yield office


def measure(sandbox: Sandbox, plan: Plan, parts: Collection[str]) -> Iterator[Row]:
    """Measure those of ``PARTS`` that are among ``parts``."""
    if "shops" in parts:
        release = unpack_release(sandbox)
        released_check_s = _check_s(sandbox, _KEYS, release)
        with _office(sandbox, _KEYS, release) as office:
            fleet = _Fleet(office, plan)
            released = _change_prices(fleet, _KEYS, released_check_s, plan)
        check_s = _check_s(sandbox, _KEYS)
    if "shops" in parts or "returns" in parts:
        with _office(sandbox, _KEYS) as office:
            fleet = _Fleet(office, plan)
            if "shops" in parts:
                load = _change_prices(fleet, _KEYS, check_s, plan)
                yield from _steady(office, load, released, plan)
            for command in RETURNS if "returns" in parts else ():
                yield _return(fleet, command, plan)
    if "shops-hash" in parts:
        yield _one_hash(sandbox, plan)
    if "operate" in parts:
        with _office(sandbox, _KEYS) as office:
            yield from _operate(office, plan)


def _about(plan: Plan) -> str:
    return f"{plan.shops} shops and {PRICES_PER_S} prices/s"


def _steady(office: Node, load: _Load, released: _Load, plan: Plan) -> Iterator[Row]:
    with (
        _office(office.sandbox, _KEYS) as alone,
        linked_shop(office, pull="constant:") as idle,
    ):
        before, began = idle.line.bytes, time.monotonic()
        other_writes = _other_writes(office, alone, plan)
        idle_per_s = (idle.line.bytes - before) / (time.monotonic() - began)
    yield row(
        "links.cpu",
        f"{_about(plan)}: CPU",
        load.with_checks_percent / released.with_checks_percent,
        unit=f" x {LAST_RELEASE}",
        at_most=1,
        judged=plan.judged,
        besides=f"{load}; {LAST_RELEASE}: {released}",
        samples={
            "percent": load.with_checks_percent,
            "released_percent": released.with_checks_percent,
        },
    )
    lag = f"median lag (p99 {percentile(load.lags_s, 99):.2f})"
    for name, what, value, unit, limit in (
        ("memory", "memory", load.memory_mib, " MiB", 250),
        ("lag", lag, median(load.lags_s), " s", 1),
        ("refused", "refused requests of shops", load.refused, "", 0),
    ):
        yield row(
            f"links.{name}",
            f"{_about(plan)}: {what}",
            value,
            unit=unit,
            at_most=limit,
            judged=plan.judged,
        )
    yield other_writes
    yield row(
        "links.idle",
        "an idle link, both directions, with TLS and without TCP and IP",
        idle_per_s,
        unit=" bytes/s",
        at_most=200,
        judged=plan.judged,
    )


def _one_hash(sandbox: Sandbox, plan: Plan) -> Row:
    prices = _Prices("HSET price:all", "item", plan.fields)
    check_s = _check_s(sandbox, prices)
    with _office(sandbox, prices) as office:
        load = _change_prices(_Fleet(office, plan, "alike"), prices, check_s, plan)
    return row(
        "links.hash-cpu",
        f"{_about(plan)}, in one hash of {plan.fields:,} fields: CPU",
        load.with_checks_percent,
        unit=" % of a core",
        besides=str(load),
        samples={"memory_mib": load.memory_mib, "lag_s": median(load.lags_s)},
    )


def _check_s(
    sandbox: Sandbox, prices: _Prices, installation: Installation = OURS
) -> float:
    """Return the CPU time that a head office without other shops takes for a check."""
    with (
        _office(sandbox, prices, installation) as office,
        linked_shop(office, report_s=CHECK_REPORT_S) as link,
    ):
        link.check()  # Else the end of the first copy might count, too.
        before = office.cpu_s()
        link.check()
        return office.cpu_s() - before


def _change_prices(fleet: _Fleet, prices: _Prices, check_s: float, plan: Plan) -> _Load:
    """The value of a price is the time of its write, from which a shop gets its lag."""
    fleet.tell("counts")
    with redis_of(fleet.office) as line:
        began = time.monotonic()

        def write(number: int) -> None:
            name = f"{prices.prefix}{number % prices.number}"
            line.succeed(pipeline([f"{prices.command} {name} {time.monotonic():f}"]), 1)
            time.sleep(max(began + (number + 1) / PRICES_PER_S - time.monotonic(), 0))

        [share], _ = _spent([fleet.office], plan.seconds, write)
    lags_s, refused = fleet.tell("counts")
    if not lags_s:
        raise RunFailed("no price has reached a shop")
    memory_mib = fleet.office.rss_bytes() / 2**20
    return _Load(100 * share, memory_mib, sorted(lags_s), refused, check_s, plan.shops)


def _price(number: int) -> bytes:
    path = key_path(f"price:{number % PRICES}")
    return signed(put_request(path, f"{time.monotonic():f}"))


def _spent(
    nodes: list[Node], seconds: float, step: Callable[[int], object]
) -> tuple[list[float], int]:
    """Repeat a step; return the share of a core that each node took, and the count."""
    before, began, steps = [node.cpu_s() for node in nodes], time.monotonic(), 0
    while (took_s := time.monotonic() - began) < seconds:
        step(steps)
        steps += 1
    shares = [(x.cpu_s() - s) / took_s for x, s in zip(nodes, before, strict=True)]
    return shares, steps


def _other_writes(office: Node, alone: Node, plan: Plan) -> Row:
    """Write to both nodes in turn, and subtract what each takes without writes."""
    nodes = [office, alone]
    idle, _ = _spent(nodes, plan.seconds, lambda _: time.sleep(0.1))
    with Client(office.address, True) as one, Client(alone.address, True) as other:

        def write(number: int) -> None:
            request = signed(put_request(key_path(f"other:{number % 500}"), "v" * 100))
            one.succeed(request)
            other.succeed(request)

        busy, writes = _spent(nodes, plan.seconds, write)
    us = [
        (b - i) * plan.seconds / writes * 1e6 for b, i in zip(busy, idle, strict=True)
    ]
    return row(
        "links.other",
        f"CPU of a PUT of another key with {plan.shops} shops, one connection",
        us[0] / us[1],
        unit=" x without",
        at_most=1.1,
        judged=plan.judged,
        besides=f"{us[0]:.0f} us against {us[1]:.0f} us, {writes} writes; "
        f"idle {idle[0]:.1%} of a core against {idle[1]:.1%}",
        samples={"us": us, "idle_percent": idle[0] * 100},
    )


@dataclass
class _Others:
    """What other clients of head office have met, and what it has spent meanwhile."""

    waits_s: list[float] = field(default_factory=list)
    refused: int = 0
    took_s: float = 0.0
    cpu_s: float = 0.0
    memory_mib: float = 0.0


@contextmanager
def _other_clients(office: Node) -> Iterator[_Others]:
    """Meanwhile one client changes prices, and one connects anew for each read."""
    ended, others = Event(), _Others()

    def ask(*, writes: bool) -> int:
        refused = 0
        with Client(office.address, secured=True) as client:
            for number in count():
                read = signed(get_request(key_path("price:0")))
                request, began = _price(number) if writes else read, time.monotonic()
                try:
                    refused += client.ask(request, within_s=READY_S).status >= 300
                except (OSError, BrokenAnswer):
                    refused += 1
                others.waits_s.append(took_s := time.monotonic() - began)
                if not writes:
                    client.close()
                if ended.wait(1 / PRICES_PER_S - took_s):
                    break
        return refused

    before, began = office.cpu_s(), time.monotonic()
    with ThreadPoolExecutor() as threads:
        clients = [threads.submit(ask, writes=writes) for writes in (True, False)]
        try:
            yield others
            others.took_s = time.monotonic() - began
        finally:
            ended.set()
    others.refused = sum(client.result() for client in clients)
    others.cpu_s, others.memory_mib = (
        office.cpu_s() - before,
        office.rss_bytes() / 2**20,
    )


def _wait_row(name: str, during: str, others: _Others, live: int, plan: Plan) -> Row:
    """A refused request misses the target, and so does a shop that is not live."""
    found = row(
        f"links.{name}",
        f"longest wait of other clients while {during}",
        max(others.waits_s),
        unit=" s",
        at_most=1,
        judged=plan.judged,
        besides=f"{others.refused} of {len(others.waits_s)} refused; {live} are live "
        f"after {others.took_s:.1f} s, for {others.cpu_s:.1f} s of CPU; "
        f"{others.memory_mib:.0f} MiB",
        samples=asdict(others) | {"live": live},
    )
    has_failed = found.met and (others.refused or live < plan.shops)
    return replace(found, met=False) if has_failed else found


def _return(fleet: _Fleet, command: str, plan: Plan) -> Row:
    with _other_clients(fleet.office) as others:
        took_s, live = fleet.tell(command)
    during = f"all shops return {RETURNS[command]}"
    return _wait_row(command, during, replace(others, took_s=took_s), live, plan)


def _operate(office: Node, plan: Plan) -> Iterator[Row]:
    """Let new shops connect, list them, and add a rule to all."""
    store(office, "MSET", ((f"{ADDED.name}{n}", "9.99") for n in range(OFFERS)))
    with _other_clients(office) as others:
        fleet = _Fleet(office, plan)
    during = f"{plan.shops} new shops make their first contact and copy"
    yield _wait_row("first", during, others, plan.shops, plan)
    with _other_clients(office) as others:
        live = _count_live(office)
    yield _wait_row("ls", "kvs link ls runs", others, live, plan)
    with _other_clients(office) as others:
        began = time.monotonic()
        operate(office, "link", "set", "--all", f"--{ADDED.kind}", ADDED.name)
        command_s = time.monotonic() - began
        fleet.tell("added")
    live = _count_live(office, ADDED)
    yield _wait_row("set-wait", "all shops get a new rule", others, live, plan)
    found = row(
        "links.set",
        "kvs link set --all, until each shop has reported the new rule as live",
        others.took_s,
        unit=" s",
        at_most=60,
        judged=plan.judged,
        besides=f"the command takes {command_s:.1f} s; {live} shops have the rule",
        samples={"command_s": command_s, "live": live},
    )
    yield replace(found, met=False) if found.met and live < plan.shops else found


def _count_live(office: Node, *rules: Rule) -> int:
    """Return how many shops ``kvs link ls`` shows as live, with these rules."""
    links = msgspec.json.decode(
        operate(office, "link", "ls", "--json"), type=list[LinkStatus]
    )
    return sum(
        (link.state, link.setup) == ("live", "latest")
        and {*rules} <= {one.rule for one in link.rules}
        for link in links
    )
