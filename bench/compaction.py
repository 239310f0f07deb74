"""
What compaction gives back, and what it costs those who are served meanwhile.

A replica and two proxies.  One proxy is always up, as a replica serves only once it has
heard from a member.  While the other one is away nothing can be compacted: that is the
state before.  Then it is started and reports what it has, and the replica compacts its
whole store (see ``preload``).
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import product
from pathlib import Path

from . import catch_up, churn, slices
from .asker import NEVER, Task
from .load import Order, Outcome, get, prepare, put, run, start
from .observing import median, percentile
from .preload import Contents, make_stores
from .processes import Node, RunFailed, Sandbox, status
from .report import Row, row, shown
from .wire import Address, get_request

REQUESTS = {"GET": get, "PUT": put}
WITHIN_S = 900.0
LOOK_S = 0.5
RESTED_S = 20.0
"""The last reports come and are compacted; ten seconds later the log is cut."""
METRIC = b"\nkvs_reactor_turn_longest_seconds "
MIB = 2**20
WARM_S = 0.05
"""Of a load beside compaction, which may take less than a second."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    keys: int = 100_000
    """Whose bytes are counted."""
    before_s: float = 62.0
    """The metric of turns looks back a minute: that long nothing but gossip, or less
    where the start may be seen in it.
    """
    load_keys: int = 300_000
    """In the stores that are loaded; the load ends with their compaction."""
    turns: int = 5
    seconds: float = 1.0
    slice_keys: int = 50_000
    churn: churn.Plan = field(default_factory=churn.Plan)
    join: catch_up.Plan = field(
        default_factory=lambda: catch_up.Plan(turns=2, sizes=(100_000,), forgotten=True)
    )


QUICK = Plan(
    keys=10_000,
    before_s=0,
    load_keys=100_000,
    turns=1,
    seconds=0.5,
    slice_keys=5_000,
    churn=churn.Plan(keys=200, times=3, live=100),
    join=catch_up.Plan(turns=1, sizes=(5_000,), forgotten=True),
)
LARGE = Plan(keys=1_000_000, churn=churn.Plan(keys=10_000))


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure all of it."""
    yield from slices.measure(sandbox, plan.slice_keys)
    yield from _room(sandbox, plan)
    yield from _beside(sandbox, plan)
    yield from churn.measure(sandbox, plan.churn)
    yield from catch_up.measure(sandbox, plan.join)


@dataclass(frozen=True, slots=True)
class _Cluster:
    """The members of a cluster, and the replica's store before compaction."""

    replica: Address
    proxies: Sequence[Address]
    prepared: Path

    def start(self, sandbox: Sandbox, used: Path) -> tuple[Node, Node, Node]:
        """
        Start the replica and one proxy.

        :param used: where their stores are; they will be changed.
        :returns: the replica, the proxy that was started, and the one that was not.
        """
        view = [self.replica, *self.proxies]
        replica, present, absent = (
            Node(
                sandbox,
                address,
                used / str(address.port),
                view=view,
                replicas=1,
            )
            for address in view
        )
        present.start()
        replica.start()
        return replica, present, absent


def _prepared(sandbox: Sandbox, name: str, keys: int) -> _Cluster:
    replica, *proxies = sandbox.addresses(3)
    parent = sandbox.directory / name
    parent.mkdir()
    contents = Contents(keys=keys, actors=3)
    make_stores(parent, [replica], contents, holders=1, others=proxies)
    return _Cluster(replica, proxies, parent)


@dataclass(frozen=True, slots=True)
class _Room:
    """What a node takes."""

    file_bytes: int
    """Of the database."""
    log_bytes: int
    """Of the log beside it, which is cut to a fixed size now and then."""
    rss_bytes: int


def _room_of(node: Node) -> _Room:
    assert node.directory is not None
    log_bytes = sum(path.stat().st_size for path in node.directory.glob("*-wal"))
    file_bytes = churn.directory_bytes(node.directory) - log_bytes
    return _Room(file_bytes, log_bytes, node.rss_bytes())


def _room(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    without = _prepared(sandbox, "none", 0)
    nothing = _room_at_rest(sandbox, without)
    cluster = _prepared(sandbox, "room", plan.keys)
    replica, present, absent = cluster.start(sandbox, cluster.prepared)
    replica.until_serving()
    time.sleep(max(plan.before_s, RESTED_S))
    before = _room_of(replica)
    began = time.monotonic()
    most = before.rss_bytes
    turn_s = 0.0
    absent.start()
    task = Task(nodes=[cluster.replica], keys=plan.keys, put_every=20, most_s=WITHIN_S)
    with catch_up.AskerProcess(sandbox, task) as asker, replica.client() as client:

        def compacted() -> bool | None:
            nonlocal most, turn_s
            most = max(most, replica.rss_bytes())
            if time.monotonic() - replica.started_at > 60:
                turn_s = max(turn_s, _longest_turn_s(replica))
            return status(client).compaction.compacted >= plan.keys - 1 or None

        ended, _ = replica.until(
            "end of compaction", compacted, within_s=WITHIN_S, every_s=LOOK_S
        )
        turn_s = max(turn_s, _longest_turn_s(replica))
        waits = asker.stop()
    time.sleep(RESTED_S)
    after = _room_of(replica)
    for node in (replica, present, absent):
        node.stop()
    restarted = _room_at_rest(sandbox, cluster)
    shutil.rmtree(cluster.prepared)
    yield _bytes_row(plan.keys, "before", "with their pasts", before, nothing)
    yield _bytes_row(plan.keys, "after", "pasts forgotten", after, nothing)
    yield row(
        f"compaction.{plan.keys}.rss",
        f"memory that compaction of {plan.keys} keys takes, at most",
        (most - before.rss_bytes) / MIB,
        unit=" MiB",
        besides=(
            f"from {before.rss_bytes / MIB:.0f} to {most / MIB:.0f} MiB, "
            f"{after.rss_bytes / MIB:.0f} at rest afterwards, "
            f"{restarted.rss_bytes / MIB:.0f} started anew, "
            f"with an empty store {nothing.rss_bytes / MIB:.0f}"
        ),
    )
    meanwhile = [wait for wait in waits if began < wait.at < ended]
    seconds = sorted(wait.seconds * 1e3 for wait in meanwhile)
    failed = sum(w.status in (NEVER, 404) or w.status >= 500 for w in meanwhile)
    yield row(
        f"compaction.{plan.keys}.turn",
        f"longest reactor turn while {plan.keys} keys are compacted, by the metric",
        turn_s * 1e3,
        unit=" ms",
        besides=(
            f"in {ended - began:.0f} s; a light client waits "
            f"p50 {percentile(seconds, 50):.1f}, p99 {percentile(seconds, 99):.1f}, "
            f"most {percentile(seconds, 100):.0f} ms; {failed} requests failed"
        ),
        samples={"waits_ms": seconds},
    )


def _room_at_rest(sandbox: Sandbox, cluster: _Cluster) -> _Room:
    replica, present, _ = cluster.start(sandbox, cluster.prepared)
    replica.until_serving()
    time.sleep(RESTED_S)
    room = _room_of(replica)
    replica.stop()
    present.stop()
    return room


def _longest_turn_s(node: Node) -> float:
    with node.client() as client:
        body = client.ask(get_request("/metrics")).body
    return float(body.partition(METRIC)[2].partition(b"\n")[0])


def _bytes_row(keys: int, name: str, what: str, found: _Room, empty: _Room) -> Row:
    files = (found.file_bytes - empty.file_bytes) / keys
    memory = (found.rss_bytes - empty.rss_bytes) / keys
    return row(
        f"compaction.{keys}.{name}",
        f"bytes on disk for a key of {keys}, {what}",
        files,
        unit=" bytes",
        besides=(
            f"keys of 20, values of 100 bytes; file {found.file_bytes / MIB:.1f} MiB, "
            f"log beside it {found.log_bytes / MIB:.1f} MiB; "
            f"in memory {memory:.1f} bytes for a key over an empty node"
        ),
        samples={"memory_bytes_per_key": memory},
    )


def _beside(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    clusters = [_prepared(sandbox, f"load-{i}", plan.load_keys) for i in range(2)]
    ratios: dict[str, list[float]] = {"GET": [], "PUT": []}
    outcomes: dict[str, list[tuple[Outcome, Outcome]]] = {"GET": [], "PUT": []}
    rates: list[float] = []
    for _, kind in product(range(plan.turns), REQUESTS):
        used = sandbox.directory / "used"
        used.mkdir()
        for cluster in clusters:
            shutil.copytree(cluster.prepared, used, dirs_exist_ok=True)
        busy, busy_present, absent = clusters[0].start(sandbox, used)
        quiet, quiet_present, _ = clusters[1].start(sandbox, used)
        for node in (busy, quiet):
            node.until_serving()
        order = Order([quiet], REQUESTS[kind], plan.seconds, WARM_S, plan.load_keys)
        without = run(order)
        beside, rate = _while_compacting(replace(order, servers=[busy]), absent)
        outcomes[kind].append((beside, without))
        ratios[kind].append(beside.per_s / without.per_s)
        rates.append(rate)
        for node in (busy, quiet, busy_present, quiet_present, absent):
            node.kill()
        shutil.rmtree(used)
    for kind, found in ratios.items():
        beside_s, without_s = (
            median([pair[i].per_s for pair in outcomes[kind]]) for i in (0, 1)
        )
        p99 = [median([pair[i].p99_ms for pair in outcomes[kind]]) for i in (0, 1)]
        yield row(
            f"compaction.{kind.lower()}",
            f"{kind} while it compacts, durable store, 32 connections",
            median(found),
            unit=" x without",
            besides=(
                f"{min(found):.2f} to {max(found):.2f} in {len(found)} pairs; "
                f"{beside_s:.0f}/s against {without_s:.0f}/s, "
                f"p99 {p99[0]:.0f} against {p99[1]:.0f} ms; "
                f"{shown(median(rates))} keys/s compacted meanwhile"
            ),
            samples={"ratios": found},
        )


def _while_compacting(order: Order, absent: Node) -> tuple[Outcome, float]:
    """
    Start the member that blocks compaction; load while it lasts, at most as ordered.

    :returns: the outcome, and the keys compacted a second meanwhile.
    :raises RunFailed: if compaction ended before the load began.
    """
    node, requests = order.servers[0], prepare(order)
    absent.start()
    with node.client() as client:
        node.until("compaction", lambda: status(client).compaction.compacted or None)
        stop = start(order, requests)
        before, began = status(client).compaction.compacted, time.monotonic()
        if before >= order.keys - 1:
            raise RunFailed(f"all {order.keys} keys were compacted before the load")

        def over() -> int | None:
            done, late = status(client).compaction.compacted, time.monotonic() > until
            return done if late or done >= order.keys - 1 else None

        until = began + order.seconds
        ended, after = node.until("end of the load", over, every_s=WARM_S)
    return stop(), (after - before) / (ended - began)
