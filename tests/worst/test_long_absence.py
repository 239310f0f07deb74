"""
Two sites with a cap work through a long partition; it costs them only disk space.
"""

from __future__ import annotations

import contextlib
import time

from tests.process.asking import status
from tests.process.harness import MIB, NodeProcess, wait_until

from .case import WorstCase
from .site_load import ORDERS, Application, Pipelines, step, unchecked
from .two_sites import HEAL_S, AbsenceCase, files_bytes

JOBS = 200_000
EXPIRED_KEY_BYTES = 300
"""The mean for the small row that an expired key leaves, a whole counter or a freed
value, with its indexes."""


class LongAbsenceTests(AbsenceCase, WorstCase):
    """The link is cut, a replica of east dies, west restarts, and the link returns."""

    def test_expiring_cache(self) -> None:
        """While the live keys fit, none is evicted."""
        self.work_apart(overflows=False)
        sites = self.sites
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

    def test_overflowing_cache(self) -> None:
        """East's cache evicts only whole keys, and none that west has renewed."""
        self.work_apart(overflows=True)
        sites = self.sites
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

    def work_apart(self, *, overflows: bool) -> None:
        """Work through the partition, and restart west near its end."""
        self.partition(JOBS, overflows=overflows)
        self.compare_keys()
        sites = self.sites
        self.assert_nothing_evicted(sites.lone)
        self.stop(sites.lone)
        self.start(sites.lone)
        sites.settle("west", sites.lone)
        sites.west.connect(sites.ports[sites.lone])
        sites.work(sites.turns // 20)

    def compare_keys(self) -> None:
        """The sites have the keys that the control has; end the control."""
        sites, control = self.sites, self.control
        for old, new in zip(sites.primaries, control.primaries, strict=True):
            keys, wanted = self.list_keys(old), self.list_keys(new)
            if old.overflows:
                self.assertLessEqual(abs(len(keys) - len(wanted)), len(wanted) // 10)
            else:
                self.assertEqual(keys, wanted)
        for node in control.primaries.values():
            self.kill(node)

    def list_keys(self, app: Application) -> set[bytes]:
        """Return the applications' keys at a site; DBSIZE and SCAN must agree."""
        keys = app.line.scan()
        self.assertEqual(app.line.count(), len(keys))
        # ``settle`` pops from this list just before the kill, which may undo the pop.
        return keys - {b"east"} if app.site == "east" else keys

    def heal(self) -> None:
        """Join the sites under load, start the dead replica, and let all compact."""
        sites = self.sites
        for app, node in sites.primaries.items():
            size = files_bytes(node, log=False)
            print(f"{app.site}: {size:,} bytes after {app.short_keys:,} expired keys")
            # Without the write-ahead log: the data with free pages.
            store_max = 2 * sites.cap + 4 * MIB
            self.assertLess(size, store_max + EXPIRED_KEY_BYTES * app.short_keys)
        began = time.monotonic()
        self.cut_off(None)
        self.start(sites.mortal)
        sites.work(sites.turns // 20, caches=False)
        sites.mortal.ready()
        wait_until("the replicas agree", sites.agree, HEAL_S)
        print(f"the heal and its compaction took {time.monotonic() - began:.0f} s")

    def assert_recovered(self) -> None:
        """Each job has run once, no deleted field is back, and the files shrink."""
        sites = self.sites
        for app in sites.primaries:
            self.assertEqual(app.wrong_jobs(), {})
            [fields] = app.line.run([unchecked("HKEYS", app.online)])
            self.assertCountEqual(fields, app.online_fields)
        short_keys = sites.east.short_keys + sites.west.short_keys
        # What operators are told to plan; most of it is for the write-ahead log.
        files_max = sites.cap + max(sites.cap, 64 * MIB)
        for node in sites.nodes:
            found = status(node.name)
            self.assertEqual(found["hash_mismatches"], 0)
            self.wait_for_files(node, 2 * found["data"]["bytes"] + MIB)
            largest, now = sites.largest[node], files_bytes(node)
            print(f"the files of {node.name}: at most {largest:,} bytes, now {now:,}")
            self.assertLess(largest, files_max + EXPIRED_KEY_BYTES * short_keys)

    def wait_for_files(self, node: NodeProcess, size: int) -> None:
        """Wait until the files of a node have shrunk below a size."""
        what = f"the files of {node.name} shrink below {size:,} bytes"
        wait_until(what, lambda: files_bytes(node) < size, HEAL_S)
