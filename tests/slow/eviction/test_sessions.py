"""A key that is in use on one side of a partition survives the heal (R45)."""

from __future__ import annotations

from typing import Any

from tests.support.eviction.capped import VALUE, CappedCase


class SessionTests(CappedCase):
    """The second node is cut off, and reads; the cache of the first turns over."""

    def begin(self, policy: str = "allkeys-lru", **tuned: Any) -> None:
        self.start_capped(policy, 2, **tuned)
        self.far = self.connect(1)
        for name in "used", "idle", "ended", "changed":
            self.far.ask("SET", name, "in", "EX", 1000)
        self.far.ask("HSET", "hash", "user", 1, "cart", 2)
        self.far.ask("EXPIRE", "hash", 1000)
        self.cluster.advance(5)
        self.cut_off(1)

    def visit(self) -> object:
        self.far.ask("HLEN", "hash")
        return self.far.ask("MGET", "used", "ended", "changed")

    def test_in_use(self) -> None:
        """
        A key in use keeps its TTL.  A delete or a write of the other side still wins.
        """
        for policy in "allkeys-lru", "volatile-lru":
            self.begin(policy)
            ends_at = self.far.ask("PEXPIRETIME", "used")
            self.visit()
            self.ask("DEL", "ended")
            self.fill("page", 150, "EX", 5000)
            self.ask("SET", "changed", "new", "EX", 5000)
            self.assertEqual(self.ask("EXISTS", "used", "hash"), 0)
            self.ask("DEL", "hash")
            self.cluster.advance(1)
            self.visit()
            self.heal()
            self.assertEqual(self.visit(), [b"in", None, b"new"])
            self.assertEqual(self.far.ask("PEXPIRETIME", "used"), ends_at)
            self.assertEqual(self.far.ask("EXISTS", "idle", "hash"), 0)

    def test_once(self) -> None:
        """Only the first read in a partition writes."""
        self.begin()
        self.visit()
        self.cluster.advance(2)
        before = self.node(1).replica.durable.vv
        self.visit()
        self.cluster.advance(2)
        self.assertEqual(self.node(1).replica.durable.vv, before)

    def test_beside_majority_keys(self) -> None:
        """A key that waits for a majority holds up no renewal."""
        self.begin(majority_keys=("idle",))
        self.fill("page", 150, "EX", 5000)
        self.connect(1).send("GET", "idle")
        self.visit()
        self.cluster.advance(2)
        self.heal()
        self.assertEqual(self.visit(), [b"in"] * 3)

    def test_writes_at_the_heal(self) -> None:
        """The other side evicts nothing before it has heard of the reads."""
        for pause_s in 0, 0.1, 0.2, 0.3, 0.4:
            self.begin()
            self.fill("page", 150, "EX", 5000)
            self.visit()
            self.cluster.advance(1 + pause_s)
            self.fill("far", 20, "EX", 5000, at=1)
            self.visit()
            self.cluster.network.heal()
            for number in range(40):
                self.ask("SET", f"late{number}", VALUE, "EX", 5000)
                self.cluster.advance(0.05)
            self.heal()
            self.assertEqual(self.visit(), [b"in"] * 3, pause_s)
