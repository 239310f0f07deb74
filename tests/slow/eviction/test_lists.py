"""Long lists at the cap: their elements are in rows, under keys of their own (R42)."""

from __future__ import annotations

from tests.support.eviction.capped import CAP, VALUE, CappedCase
from twisted_kvs.core.keys.rows import RECEIPTS


class ListTests(CappedCase):
    """One of three replicas is away, so nothing becomes stable."""

    def begin(self, policy: str, **tuned: int) -> None:
        """Start the cluster, and cut off its last node."""
        self.start_capped(policy, 3, **tuned)
        self.cut_off(2)

    def test_evicted_list_makes_room(self) -> None:
        """The rows of an evicted list go in several slices, and no other key goes."""
        self.begin("allkeys-lru", data_bytes_max=12 * CAP)
        for _ in range(5):
            self.ask("RPUSH", "old", *[VALUE * 2] * 100)
        self.ask("RPUSH", "newer", *[VALUE] * 50)
        for number in range(10):
            self.assertEqual(self.ask("SET", f"k{number}", VALUE * 100), "OK")
        self.cluster.advance(3)
        self.assertEqual(self.ask("LLEN", "old"), 0)
        self.assertEqual(self.ask("LRANGE", "newer", 0, -1), [VALUE.encode()] * 50)
        self.assertEqual(len(self.held("k")), 10)
        self.assertLessEqual(self.figures(1)["bytes"], 12 * CAP)

    def test_list_in_use_stays_whole(self) -> None:
        """The rows of a list in use are the oldest versions, but are never evicted."""
        self.begin("allkeys-lru")
        self.ask("RPUSH", "list", *[VALUE] * 30)
        for number in range(5):
            self.fill(f"k{number}.", 30)
            self.assertEqual(self.ask("LRANGE", "list", 0, -1), [VALUE.encode()] * 30)

    def test_full_queue(self) -> None:
        """Under ``noeviction`` pushes fail; pops work, and a delete makes room."""
        self.begin("noeviction")
        self.ask("RPUSH", "jobs", *[VALUE] * 120)
        for pop in "LPOP jobs", "BRPOP jobs 1", "LMOVE jobs taken LEFT LEFT":
            self.assertIn(VALUE, str(self.connect(1).ask(*pop.split())))
        self.cluster.advance(3)
        self.assertEqual((self.ask("LLEN", "jobs"), self.held(RECEIPTS)), (117, []))
        self.assert_refused(self.ask("RPUSH", "jobs", "more"), "OOM")
        self.ask("DEL", "jobs")
        self.cluster.advance(1)
        self.assertEqual(self.ask("RPUSH", "jobs", "more"), 1)
