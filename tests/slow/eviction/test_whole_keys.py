"""R45: an eviction removes a whole key, or nothing."""

from __future__ import annotations

import math
from typing import Any

from tests.support.eviction.capped import CAP, CappedCase

KEYS = "hash", "counter", "started", "list"
JOBS = [b"job %d" % number for number in range(300)]


class WholeKeyTests(CappedCase):
    """Node 0 evicts keys that node 2 changes across a partition."""

    def setUp(self) -> None:
        self.start_capped("allkeys-lru", 3)
        self.ask("HSET", "hash", "user", "ann", "cart", "book")
        self.ask("INCRBY", "counter", 1000)
        self.ask("SET", "started", 1000)
        self.ask("RPUSH", "list", *JOBS)
        self.cluster.advance(5)
        self.cut_off(2)
        self.ask_other = self.connect(2).ask

    def evict(self, *, wait_s: float = 1) -> None:
        """Let the cap of node 0 displace all keys, and leave room for them."""
        self.fill("k", 105)
        self.assertEqual(self.ask("EXISTS", *KEYS), 0)
        self.ask("DEL", *self.held("k")[:40])
        self.cluster.advance(wait_s)

    def change(self, at: int) -> None:
        """Add something to each key."""
        ask = self.connect(at).ask
        ask("HSET", "hash", f"seen at {at}", 1)
        ask("INCR", "counter")
        ask("INCR", "started")
        for job in range(40):
            ask("RPUSH", "list", f"{job} at {at}")

    def assert_whole(self, changes: int) -> None:
        """Check that each key has its first content and so many changes."""
        self.heal()
        for ask in self.ask, self.ask_other:
            self.assertEqual(ask("HLEN", "hash"), 2 + changes)
            self.assertEqual(
                ask("MGET", "counter", "started"), [b"100%d" % changes] * 2
            )
            jobs: Any = ask("LRANGE", "list", 0, -1)
            self.assertEqual((jobs[:300], len(jobs)), (JOBS, 300 + 40 * changes))

    def test_concurrent_change(self) -> None:
        """The other side's versions stay, with all that they had."""
        self.change(2)
        self.evict()
        self.assert_whole(1)

    def test_long_partition(self) -> None:
        """The rows of the evicted list wait for the other side, and do not count."""
        self.change(2)
        self.evict(wait_s=60)
        self.assertLess(self.figures()["bytes"], len(self.held("k")) * 1000)
        self.assert_whole(1)

    def test_concurrent_renewal(self) -> None:
        """A new TTL keeps the whole value, too."""
        for key in KEYS:
            self.ask_other("EXPIRE", key, 1000)
        self.evict()
        self.assert_whole(0)

    def test_written_again(self) -> None:
        """A new value at the evicting node removes nothing that it wrote before."""
        self.change(2)
        self.evict()
        self.change(0)
        self.assert_whole(2)

    def test_start_value_of_a_counter(self) -> None:
        """The eviction of a later plain value leaves the counter its start value."""
        self.change(2)
        self.ask("SET", "started", 5)
        self.evict()
        self.assert_whole(1)

    def test_no_change(self) -> None:
        """Without a concurrent write nothing is left, not even a row."""
        self.evict(wait_s=20)
        self.heal()
        self.cluster.advance(10)
        self.assertEqual(self.held(), self.held("k"))

    def test_popped_elements(self) -> None:
        """A list does not come back with holes where its rows were popped."""
        self.change(2)
        self.ask("LPOP", "list", 250)
        self.node(0).eviction.evictions.evict({"list": math.inf})
        self.heal()
        jobs: Any = self.ask("LRANGE", "list", 0, -41)
        self.assertEqual(jobs[-50:], JOBS[-50:])
        self.assertEqual(self.ask("LLEN", "list"), len(jobs) + 40)
        self.assertLess(len(jobs), 150)


class RestartTests(CappedCase):
    """A replica that catches up evicts nothing."""

    def test_changed_meanwhile(self) -> None:
        """Hashes that got a field while it was down stay whole."""
        self.start_capped("allkeys-lru", 3, delta_part_bytes_max=5000)
        keys = [f"session:{number}" for number in range(80)]
        for key in keys:
            self.ask("HSET", key, "user", "ann", "data", "d" * (CAP // 120))
        self.cluster.advance(5)
        self.cluster.kill(self.names[2])
        for key in keys:
            self.ask("HSET", key, "seen", 1)
        self.cluster.start([self.names[2]], view=self.names)
        self.heal()
        self.assertEqual({self.ask("HLEN", key) for key in keys}, {3})
        self.assertEqual(self.figures(2)["evicted_keys"], 0)
