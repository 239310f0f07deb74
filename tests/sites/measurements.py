"""What the tests assert and the benchmark reports about a cluster at several sites."""

from __future__ import annotations

import os
import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from secrets import token_hex
from statistics import median
from threading import Event

from tests.process.harness import wait_until
from tests.process.timing import PATIENCE_S
from twisted_kvs.core.causality import join, leq

from .lab import Lab, SiteNode
from .links import Link

CUT = Link(loss=1)
THIN = Link(round_trip_ms=250, mbit=2)
SETTLE_S = 8.0
"""Within this time nodes notice a new round trip, or finish compaction."""
PAUSE_S = 0.05
"""The mean pause of a client between two commands."""
VALUE_BYTES = 2000
BACKLOG_BYTES = 1_000_000
"""The size of the values that each site writes during a cut."""
_SCRIPT = b"redis.call('incr',KEYS[1])return(redis.call('expire',KEYS[1],600))"


@dataclass
class Record:
    """What clients have seen."""

    times_ms: dict[tuple[str, str], list[float]] = field(
        default_factory=lambda: defaultdict(list)
    )
    """The latencies by command and node."""
    errors: list[str] = field(default_factory=list)

    @property
    def all_ms(self) -> list[float]:
        return sorted(one for times in self.times_ms.values() for one in times)


@contextmanager
def clients(lab: Lab, record: Record) -> Iterator[Record]:
    """Let one client at each node send all kinds of commands meanwhile."""
    ended = Event()
    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(lab.at_all, lambda node: _work(node, record, ended))
        try:
            yield record
        finally:
            ended.set()
            working.result()


def _work(node: SiteNode, record: Record, ended: Event) -> None:
    own, payload = node.label.encode(), ""

    def timed(name: str, send: Callable[..., bytes], *commands: bytes) -> None:
        time.sleep(random.uniform(0, 2 * PAUSE_S))
        began = time.monotonic()
        reply = send(*commands)
        record.times_ms[name, node.label].append(1000 * (time.monotonic() - began))
        if reply.startswith(b"-"):
            record.errors.append(f"{name} at {node.label}: {reply!r}")

    def put() -> bytes:
        nonlocal payload
        headers = {"KVS-Causal-Payload": payload}
        web.request("PUT", f"/kv-store/{node.label}", "val=1", headers)
        answer = web.getresponse()
        payload = answer.getheader("KVS-Causal-Payload", payload)
        return (b"+" if answer.status < 300 else b"-") + answer.read()

    with node.redis() as call, closing(node.connect()) as web:
        while not ended.is_set():
            timed("GET", call, b"GET hits")
            timed("SET", call, b"SET page:%b %b EX 600" % (own, b"x" * 100))
            timed("INCR", call, b"INCR hits")
            timed("SET NX", call, b"SET %b 1 NX EX 600" % token_hex(8).encode())
            timed("transaction", call, b"MULTI", b"INCR n", b"EXPIRE n 600", b"EXEC")
            timed("script", call, b"EVAL %b 1 limit" % _SCRIPT)
            timed("HTTP PUT", put)
            with node.redis() as new:
                timed("first command", new, b"GET hits")


def latencies(
    lab: Lab, round_trips_ms: tuple[int, ...], *, turns: int, seconds: float = 10.0
) -> dict[int, Record]:
    """Run clients at each round trip in turn, so that other load affects all alike."""
    records = {one: Record() for one in round_trips_ms}
    for round_trip_ms, record in [*records.items()] * turns:
        lab.set_links(Link(round_trip_ms=round_trip_ms))
        with clients(lab, Record(errors=record.errors)):
            time.sleep(SETTLE_S)
        with clients(lab, record):
            time.sleep(seconds)
    return records


def added_ms(near: Record, far: Record) -> dict[tuple[str, str], float]:
    """Return how much the median has grown, by command and node."""
    return {
        key: median(times) - median(near.times_ms[key])
        for key, times in far.times_ms.items()
    }


def idle_bytes_per_s(lab: Lab, link: Link, seconds: float) -> float:
    """Return the IP traffic on the busiest link, both directions together."""
    lab.set_links(link)
    time.sleep(2 * SETTLE_S)
    before = lab.set_links(link)
    time.sleep(seconds)
    sent = lab.set_links(link) - before
    return max(sent[way] + sent[way[::-1]] for way in sent) / seconds


@dataclass(frozen=True, kw_only=True)
class CatchUp:
    """How the sites have caught up after a cut."""

    seconds: float
    """From the heal until each replica had all writes of the cut."""
    link_bytes: int
    """The IP traffic meanwhile in the busiest direction, including new writes."""
    record: Record
    """What clients saw from before the cut until after the agreement."""


def cut_and_heal(lab: Lab, cut_s: float) -> CatchUp:
    """Cut thin links under load, write ``BACKLOG_BYTES`` at each site, and heal."""

    def write_backlog(node: SiteNode) -> None:
        writers = sum(other.label[0] == node.label[0] for other in lab.nodes)
        with node.redis() as call:
            for number in range(BACKLOG_BYTES // VALUE_BYTES // writers):
                value = os.urandom(VALUE_BYTES).replace(b" ", b"_")
                reply = call(b"SET %b:%d %b" % (node.label.encode(), number, value))
                assert reply == b"+OK", reply

    def agree() -> bool:
        time.sleep(0.1)
        states = (node.status() for node in lab.nodes)
        return all(s["role"] == "proxy" or leq(vv, s["version_vector"]) for s in states)

    lab.set_links(THIN)
    with clients(lab, Record()) as record:
        time.sleep(SETTLE_S)
        lab.set_links(CUT)
        heal_at = time.monotonic() + cut_s
        time.sleep(SETTLE_S)
        lab.at_all(write_backlog)
        time.sleep(max(0, heal_at - time.monotonic()))
        vv = join(*[node.status()["version_vector"] for node in lab.nodes])
        before, began = lab.set_links(THIN), time.monotonic()
        wait_until("the replicas agree", agree, PATIENCE_S)
        seconds, sent = time.monotonic() - began, lab.set_links(THIN) - before
        time.sleep(SETTLE_S)
    return CatchUp(seconds=seconds, link_bytes=max(sent.values()), record=record)
