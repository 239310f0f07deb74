"""No node changes a majority key, or looks at one, without a vote (R45, R53)."""

from __future__ import annotations

from tests.support.eviction.capped import CAP, VALUE, CappedCase
from twisted_kvs.eviction import evictor
from twisted_kvs.storage.api import OUTLINES_MAX


class MajorityKeyTests(CappedCase):
    """The keys that begin with ``lock`` need a majority."""

    def begin(self, policy: str, nodes: int) -> None:
        self.start_capped(policy, nodes, majority_keys=("lock*",))
        self.cluster.advance(3)

    def test_not_evicted(self) -> None:
        """The cache of a node that is cut off turns over."""
        self.begin("volatile-lru", 3)
        self.ask("SET", "lock", "first", "EX", 1000)
        self.cluster.advance(1)
        self.cut_off(2)
        self.fill("page", 130, "EX", 1000, at=2)
        self.heal()
        self.assertEqual(self.ask("GET", "lock"), b"first")

    def test_not_freed(self) -> None:
        """A node that is cut off restarts with a clock that is ahead."""
        self.begin("volatile-lru", 3)
        for key in "lock", "other":
            self.ask("SET", key, VALUE, "EX", 1000)
        self.cluster.advance(1)
        self.cut_off(2)
        self.cluster.set_skew(self.names[2], 2000 * 10**6)
        self.restart(2)
        self.cluster.advance(30)
        self.heal()
        self.assertEqual(self.ask("MGET", "lock", "other"), [VALUE.encode(), None])

    def test_full(self) -> None:
        """A store that is full of them refuses writes, until some are deleted."""
        for policy in "allkeys-lru", "allkeys-random", "volatile-ttl":
            self.begin(policy, 1)
            for number in range(110):
                self.ask("SET", f"lock{number}", VALUE, "EX", 1000)
            self.assertEqual(self.ask("EXPIRE", "lock0", 2000), 1)
            self.assertIn("never evicted", str(self.ask("SET", "lock", VALUE)))
            self.assertEqual(self.figures()["evicted_keys"], 0)
            self.ask("DEL", *self.held()[:20])
            self.cluster.advance(1)
            self.fill("page", 50, "EX", 5000)

    def test_many_that_expire_first(self) -> None:
        """The search for victims gets past them, even if that takes several rounds."""
        self.patch(evictor, "SLICE_QUERIES", 1)
        self.start_capped("volatile-ttl", majority_keys=("lock*",), compact_pause_s=0.5)
        self.cluster.advance(3)
        line = self.connect()
        line.ask("MULTI")
        for number in range(4 * OUTLINES_MAX):
            line.ask("SET", f"lock{number}", 1, "EX", 1000)
        line.ask("EXEC")
        self.fill("page", 80, "EX", 5000)
        self.restart(0, data_bytes_max=CAP // 2)
        self.cluster.advance(20)
        self.assertLessEqual(self.figures()["bytes"], CAP // 2)

    def test_blocked_client(self) -> None:
        """A push on the smaller side does not serve a pop that names such a key."""
        self.begin("noeviction", 3)
        self.connect().send("BLPOP", "a", "lock", "b", 0)
        self.cluster.advance(0.2)
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.assertEqual(self.ask("RPUSH", "b", "job", limit_s=5), 1)
        self.assertEqual(self.ask("LLEN", "b"), 1)
