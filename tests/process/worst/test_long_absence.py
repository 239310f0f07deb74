"""
Two sites with a cap work through a long partition; it costs them only disk space.

The *cost* of a kind of command is the CPU time that it takes at a site's primary.  It
is compared with that in a control cluster, whose partition has just begun.  The two
take turns, because the speed of a shared machine changes within seconds.

The clusters must differ only in the length of the partition.  So east's first primary
is killed in both at the cut.  In the long partition it returns as a replica and is
killed again halfway; west restarts after the measurement.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import TypeAlias

from tests.process.asking import status
from tests.process.cutting import CuttableCase
from tests.process.harness import MIB, NodeProcess, wait_serving, wait_until
from twisted_kvs.eviction.evictor import SLICE_KEYS

from .case import WorstCase
from .site_load import (
    ORDERS,
    SHORT_S,
    Application,
    Pipelines,
    step,
    unchecked,
)
from .two_sites import CAP, HEAL_S, TURNS, TwoSites, files_bytes

GROWTH_MAX = 1.3
ROUNDS, ROUND_COMMANDS = 40, 100
TICK_S = 0.01
FREED_S = 8.0
"""An expired value is hidden from listings, and a large one freed, within this time.
Until then it costs CPU time, however short the partition is."""
FILES_MAX = CAP + max(CAP, 64 * MIB)
"""What operators are told to plan; most of it is for the write-ahead log."""
STORE_MAX, EXPIRED_KEY_BYTES = 2 * CAP + 4 * MIB, 300
"""Limits without that log: the data with free pages, and the mean for the small row
that an expired key leaves, a whole counter or a freed value, with its indexes."""

Kinds: TypeAlias = Callable[[Application], dict[str, Callable[[], object]]]
Growth: TypeAlias = dict[tuple[str, str], float]
"""Costs divided by those of the control, by site and kind of command."""


def cpu_s(node: NodeProcess) -> float:
    """Return the CPU time of all threads of a node; ``stat`` counts only in 10 ms."""
    # The kernel adds the time of a thread that is still running only at a tick.
    time.sleep(TICK_S)
    threads = Path(f"/proc/{node.pid}/task").glob("*/schedstat")
    return sum(int(one.read_text().split()[0]) for one in threads) / 1e9


def level_kinds(app: Application) -> dict[str, Callable[[], object]]:
    """Return a round of each kind of command that adds no key."""
    run = app.line.run
    return {
        "SCAN": app.line.scan,
        "DBSIZE": lambda: run([unchecked("DBSIZE")]),
        "GET": lambda: run(app.reads(5 * ROUND_COMMANDS)),
        "HSET": lambda: run(app.session_writes(ROUND_COMMANDS)),
        "HINCRBY, HDEL": lambda: run(app.fields(ROUND_COMMANDS)),
        "RPUSH, LPOP": lambda: run(app.jobs(ROUND_COMMANDS)),
    }


def adding_kinds(app: Application) -> dict[str, Callable[[], object]]:
    """Return a round of each kind of command that adds keys."""
    run = app.line.run
    return {
        # With fewer keys only some rounds evict, and not the same in both clusters.
        "SET EX": lambda: run(app.cache(SLICE_KEYS)),
        "INCR, EXPIRE": lambda: run(app.rate_limits(ROUND_COMMANDS)),
    }


def cost_s(node: NodeProcess, run: Callable[[], object]) -> float:
    """Return the CPU time that a node takes for a round."""
    before = cpu_s(node)
    run()
    return cpu_s(node) - before


def compare(sites: TwoSites, control: TwoSites, kinds: Kinds) -> Growth:
    """Return the median ratio of the costs of rounds that run in pairs."""
    ratios: dict[tuple[str, str], list[float]] = {}
    primaries = sites.primaries | control.primaries
    for number in range(ROUNDS):
        for old, new in (sites.east, control.east), (sites.west, control.west):
            pair = (old, new) if number % 2 else (new, old)
            for kind in kinds(old):
                costs = {app: cost_s(primaries[app], kinds(app)[kind]) for app in pair}
                ratios.setdefault((old.site, kind), []).append(costs[old] / costs[new])
            for app in pair:
                # LRU must see that the keys of the application are still in use.
                app.line.run(app.turn(0, jobs=1))
                app.end_turn()
    return {name: median(found) for name, found in ratios.items()}


class LongAbsenceTests(CuttableCase, WorstCase):
    """The link is cut, a replica of east dies, west restarts, and the link returns."""

    def setUp(self) -> None:
        """Start both clusters."""
        super().setUp()
        self.sites, self.control = TwoSites(self), TwoSites(self)
        self.start_prepared()

    def test_expiring_cache(self) -> None:
        """While the live keys fit, none is evicted, and no command gets slower."""
        sites = self.sites
        growth = self.partition(overflows=False)
        self.assert_nothing_evicted(sites.survivor, sites.lone)
        self.heal()
        for node in sites.nodes:
            with contextlib.closing(Pipelines(sites.ports[node])) as line:
                line.run([step("READONLY", gives="OK")])
                sessions = sites.east.sessions + sites.west.sessions
                sessions += sites.idle_sessions
                self.assertEqual(line.missing_sessions(sessions), [])
                orders = sites.east.orders + sites.west.orders
                line.run([step("GET", key, gives=key.encode()) for key in orders])
        self.assert_nothing_evicted(*sites.nodes)
        self.assert_recovered()
        self.assert_level(growth)

    def test_overflowing_cache(self) -> None:
        """East's cache evicts only whole keys, and none that west has renewed."""
        sites = self.sites
        growth = self.partition(overflows=True)
        self.assertGreater(status(sites.survivor.name)["data"]["evicted_keys"], 0)
        self.assert_nothing_evicted(sites.lone)
        # With room for west's keys, LRU has no right to evict them after the heal.
        cached = sorted(key for key in sites.east.line.scan() if b":cache:" in key)
        sites.east.line.run([unchecked("DEL", key) for key in cached[::3]])
        # East has evicted its idle copies of these, and a read is no renewal.
        sites.west.hot = []
        self.heal()
        dropped = sum(status(one.name)["data"]["dropped_writes"] for one in sites.nodes)
        for node in sites.nodes:
            with contextlib.closing(Pipelines(sites.ports[node])) as line:
                line.run([step("READONLY", gives="OK")])
                line.missing_sessions(sites.east.sessions + sites.idle_sessions)
                self.assertEqual(line.missing_sessions(sites.west.sessions), [])
                orders = line.run([unchecked("GET", key) for key in sites.west.orders])
                # The filter of evicted keys has false positives: rare, and counted.
                self.assertLessEqual(orders.count(None), min(dropped, ORDERS // 50))
        self.assert_recovered()
        self.assert_level(growth)

    def partition(self, *, overflows: bool) -> Growth:
        """Work through the partition; return by what factor each cost has grown."""
        sites = self.sites
        sites.before_cut(overflows=overflows)
        self.cut_off(sites.lone)
        sites.after_cut()

        self.start(sites.mortal)
        sites.mortal.ready()
        wait_serving(sites.mortal.name)
        sites.work(TURNS // 2)
        if not overflows:
            self.assert_nothing_evicted(sites.mortal)
        self.kill(sites.mortal)
        sites.settle("east", sites.survivor, without=sites.mortal)
        sites.work(TURNS - TURNS // 2 - TURNS // 10)

        self.control.before_cut(overflows=overflows)
        self.cut_off(sites.lone, self.control.lone)
        self.control.after_cut()
        # The pause must not hide a backlog.
        sites.work(TURNS // 10)
        growth = self.measure_growth()

        self.assert_nothing_evicted(sites.lone)
        self.stop(sites.lone)
        self.start(sites.lone)
        sites.settle("west", sites.lone)
        sites.west.connect(sites.ports[sites.lone])
        sites.work(TURNS // 20)
        return growth

    def measure_growth(self) -> Growth:
        """Compare the two clusters, with as many keys in each; end the control."""
        sites, control = self.sites, self.control
        time.sleep(SHORT_S + FREED_S)
        for old, new in zip(sites.primaries, control.primaries, strict=True):
            keys, wanted = self.list_keys(old), self.list_keys(new)
            if old.overflows:
                self.assertLessEqual(abs(len(keys) - len(wanted)), len(wanted) // 10)
            else:
                self.assertEqual(keys, wanted)
        growth = compare(sites, control, level_kinds)
        growth |= compare(sites, control, adding_kinds)
        for (site, kind), factor in sorted(growth.items()):
            print(f"{site} {kind}: {factor:.2f} times the control's cost")
        for node in control.primaries.values():
            self.kill(node)
        return growth

    def list_keys(self, app: Application) -> set[bytes]:
        """Return the applications' keys at a site; DBSIZE and SCAN must agree."""
        keys = app.line.scan()
        app.line.run([step("DBSIZE", gives=len(keys))])
        # ``settle`` pops from this list just before the kill, which may undo the pop.
        return keys - {b"east"} if app.site == "east" else keys

    def heal(self) -> None:
        """Join the sites under load, start the dead replica, and let all compact."""
        sites = self.sites
        for app, node in sites.primaries.items():
            size = files_bytes(node, log=False)
            print(f"{app.site}: {size:,} bytes after {app.short_keys:,} expired keys")
            self.assertLess(size, STORE_MAX + EXPIRED_KEY_BYTES * app.short_keys)
        began = time.monotonic()
        self.cut_off(None)
        self.start(sites.mortal)
        sites.work(TURNS // 20, values=0)
        sites.mortal.ready()
        wait_until("the replicas agree", sites.agree, HEAL_S)
        print(f"the heal and its compaction took {time.monotonic() - began:.0f} s")

    def assert_nothing_evicted(self, *nodes: NodeProcess) -> None:
        """These nodes have evicted no key since their start."""
        for node in nodes:
            self.assertEqual(status(node.name)["data"]["evicted_keys"], 0, node.name)

    def assert_recovered(self) -> None:
        """Each job has run once, no deleted field is back, and the files shrink."""
        sites = self.sites
        for app in sites.primaries:
            self.assertEqual(app.wrong_jobs(), {})
            [fields] = app.line.run([unchecked("HKEYS", app.online)])
            self.assertCountEqual(fields, app.online_fields)
        short_keys = sites.east.short_keys + sites.west.short_keys
        for node in sites.nodes:
            found = status(node.name)
            self.assertEqual(found["hash_mismatches"], 0)
            self.wait_for_files(node, 2 * found["data"]["bytes"] + MIB)
            largest, now = sites.largest[node], files_bytes(node)
            print(f"the files of {node.name}: at most {largest:,} bytes, now {now:,}")
            self.assertLess(largest, FILES_MAX + EXPIRED_KEY_BYTES * short_keys)

    def wait_for_files(self, node: NodeProcess, size: int) -> None:
        """Wait until the files of a node have shrunk below a size."""
        what = f"the files of {node.name} shrink below {size:,} bytes"
        wait_until(what, lambda: files_bytes(node) < size, HEAL_S)

    def assert_level(self, growth: Growth) -> None:
        """No cost has grown too much; checked last, so that it hides no other fault."""
        grown = {name: round(f, 2) for name, f in growth.items() if f > GROWTH_MAX}
        self.assertEqual(grown, {})
