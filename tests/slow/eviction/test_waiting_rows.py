"""R46: the rows that wait for an absent member cost little but disk space."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator

from twisted.trial.unittest import SynchronousTestCase

from tests.support.eviction.capped import VALUE, CappedCase
from twisted_kvs.core.causality import Actor
from twisted_kvs.core.keys.rows import ROWS, rows_of
from twisted_kvs.core.settings import PageSize
from twisted_kvs.replication.compaction import row_sweeper
from twisted_kvs.replication.compaction.orphans import MANY, Orphan, Orphans
from twisted_kvs.storage.api import VersionSummary

COUNT = 50
MEMBERS = [name + VALUE for name in "abc"]


class WaitingTests(CappedCase):
    """One of two replicas is absent, and more rows wait than the cap would allow."""

    def setUp(self) -> None:
        self.patch(row_sweeper, "WAITING_MAX", 5)
        self.start_capped("noeviction", 2, page_size=PageSize(items=1))
        self.cut_off(1)
        self.ask("SET", "unconfirmed", 1)
        self.cluster.advance(15)

    def rebuild(self, key: str) -> None:
        self.assertEqual(self.ask("SADD", key, *MEMBERS), 3)
        self.ask("DEL", key)

    def check(self, keys: list[str]) -> None:
        """Check that these sets' rows take no room and no work, and go at last."""
        for key in keys:
            self.rebuild(key)
        self.cluster.advance(5)
        self.rebuild(keys[0])
        self.cluster.advance(5)
        disk, seeks = self.cluster.disks[self.names[0]], list[str]()
        by_key = disk.by_key

        def counting(first: str) -> Iterator[VersionSummary]:
            seeks.append(first)
            return by_key(first)

        while self.node(0).replication.compactor.rows.sweep_at_cap():
            pass
        self.patch(disk, "by_key", counting)
        self.rebuild(keys[0])
        self.node(0).replication.compactor.rows.sweep_at_cap()
        self.cluster.advance(10)
        self.assertIn(len(seeks), range(1, 10))
        self.assertEqual(self.figures()["bytes"] // len(VALUE), 0)
        self.assertGreater(len(self.held(ROWS)), COUNT)
        self.heal()
        self.assertEqual(self.held(ROWS), [])
        self.assertEqual(self.node(0).replication.compactor.rows.orphaned_bytes, 0)

    def test_many_keys(self) -> None:
        """The waiting rows belong to more keys than the sweeper lists one by one."""
        self.check([f"k{number}" for number in range(COUNT)])

    def test_one_key(self) -> None:
        """A set that is rebuilt leaves a tree each time."""
        self.check(["k"] * COUNT)


class OrphansTests(SynchronousTestCase):
    """The sweeper's record."""

    def test_memory(self) -> None:
        """An entry is small, however long its key is."""
        orphans, count = Orphans(), 1000
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for number in range(count):
            prefix = rows_of(f"{number:0200}")
            vv = {Actor(f"10.0.0.{n}:8080#1"): 10**6 + number for n in range(3)}
            orphans.put(prefix, bytes(16), Orphan(vv, 20_000, prefix + "0" * 35))
        self.assertLess(tracemalloc.get_traced_memory()[0], 300 * count)

    def test_shortcut_skips_only_counted_orphans(self) -> None:
        """The shortcut ends when a row arrives before it, or when a tree comes back."""
        orphans = Orphans()
        for number in range(MANY):
            orphans.put("k", bytes([number]), Orphan({}, 1, f"k{number:02}"))
        for change in (
            lambda: orphans.row_added("k", "k01a"),
            lambda: orphans.discard("k", b"\1"),
        ):
            orphans.passed("k", "k", "k02")
            orphans.passed("k", "k03", "k04")
            self.assertEqual(orphans.skip_to("k"), "k02")
            change()
            self.assertEqual(orphans.skip_to("k"), "k")
