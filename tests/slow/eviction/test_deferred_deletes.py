"""What an eviction remembers removes no more than clients have deleted (R45)."""

from __future__ import annotations

import math
from typing import Any

from tests.support.eviction.capped import VALUE, CappedCase
from twisted_kvs.commands.families.items import PART_ITEMS
from twisted_kvs.core.crdt import evictions


class DeferredTests(CappedCase):
    """The first node evicts the key ``k``, while the second is cut off."""

    def begin(self, *writes: str, nodes: int = 2, ttl: int = 1000, **more: Any) -> None:
        self.start_capped(more.pop("policy", "allkeys-lru"), nodes, **more)
        self.far = self.connect(1).ask
        for write in writes:
            self.ask(*write.split())
        self.ask("EXPIRE", "k", ttl)
        self.cluster.advance(3)
        self.cut_off(1)

    def evict(self) -> None:
        self.assertTrue(self.node(0).eviction.evictions.evict({"k": math.inf}))
        self.node(0).committer.kick()
        self.cluster.advance(0.02)

    def read_far(self) -> None:
        self.assertEqual(self.far("TOUCH", "k"), 1)
        self.cluster.advance(2)

    def size(self) -> int:
        siblings = self.node(0).replica.antichains.applied("k")
        return sum(len(one.value or b"") for one in siblings)

    def test_range_removal_of_evicted_key(self) -> None:
        """A range without members removes none."""
        self.begin("ZADD k 100 a 200 b")
        self.far("ZADD", "k", 300, "c")
        self.evict()
        self.ask("ZREMRANGEBYSCORE", "k", 0, 5)
        self.heal()
        self.assertEqual(self.ask("ZRANGE", "k", 0, -1), [b"a", b"b", b"c"])

    def test_empty_pop(self) -> None:
        """A pop that returns nothing removes nothing."""
        self.begin("SADD k a b")
        self.read_far()
        self.evict()
        self.assertIsNone(self.ask("SPOP", "k"))
        self.heal()
        self.assertEqual(self.ask("SCARD", "k"), 2)

    def test_empty_zpop(self) -> None:
        """A ZPOPMIN that returns nothing removes nothing."""
        self.begin("ZADD k 1 a 2 b")
        self.read_far()
        self.evict()
        self.ask("ZPOPMIN", "k")
        self.heal()
        self.assertEqual(self.ask("ZCARD", "k"), 2)

    def test_renewed_on_both_sides(self) -> None:
        """Renewals before the eviction are no later write."""
        self.begin("HSET k user ann")
        for n in range(5):
            self.ask("EXPIRE", "k", 1001 + n)
        self.evict()
        self.read_far()
        self.heal()
        self.assertEqual(self.ask("HLEN", "k"), 1)

    def test_slow_clock(self) -> None:
        """A read undoes no logout of a node whose clock is behind."""
        self.begin("HSET k user ann")
        self.read_far()
        self.cluster.set_skew(self.names[0], -30 * 10**6)
        self.restart(0)
        ask = self.connect().ask
        self.assertEqual(ask("DEL", "k"), 1)
        ask("HSET", "k", "guest", 1)
        self.evict()
        self.heal()
        self.assertIsNone(self.far("HGET", "k", "user"))

    def test_delete_before_eviction(self) -> None:
        """The other side only removes a field, but later."""
        self.begin("HSET k user ann flash hi")
        self.assertEqual(self.ask("DEL", "k"), 1)
        self.ask("HSET", "k", "guest", 1)
        self.evict()
        self.far("HDEL", "k", "flash")
        self.heal()
        self.assertIsNone(self.far("HGET", "k", "user"))

    def test_expired_renewal(self) -> None:
        """A read at a third node takes no field from a value."""
        self.begin("HSET k user ann", nodes=3, ttl=15)
        self.read_far()
        self.ask("EXPIRE", "k", 1000)
        self.cluster.advance(10)
        self.ask("HSET", "k", "seen", 1)
        self.cluster.advance(1)
        self.cluster.network.partition(*[[name] for name in self.names])
        self.cluster.advance(5)
        self.evict()
        self.assertEqual(self.connect(2).ask("HSET", "k", "cart", 1), 1)
        self.heal()
        self.assertEqual(self.ask("HLEN", "k"), 3)

    def test_rows_of_overtaken_list(self) -> None:
        """The rows of an overtaken list do not count for the cap."""
        self.begin("RPUSH k " + " ".join([VALUE] * 60))
        self.far("EXPIRE", "k", 2000)
        self.evict()
        self.ask("RPUSH", "k", "new")
        self.heal()
        self.cluster.advance(90)
        self.assertEqual(self.ask("LLEN", "k"), 1)
        self.assertLess(self.figures()["bytes"], 5000)

    def test_pages_of_overtaken_hash(self) -> None:
        """The pages of an overtaken hash leave the disk."""
        self.begin("HSET k " + " ".join(f"{n} {VALUE}" for n in range(60)))
        self.read_far()
        self.evict()
        self.ask("HSET", "k", "new", 1)
        self.heal()
        self.cluster.advance(90)
        self.assertEqual(self.ask("HLEN", "k"), 1)
        self.assertLess(self.figures()["bytes"], 5000)
        self.assertLess(self.node(0).replication.compactor.rows.orphaned_bytes, 5000)

    def test_growth_with_deletes(self) -> None:
        """The limit of a deferred delete also holds if each refill begins with DEL."""
        self.patch(evictions, "WRITERS_MAX", 10)
        self.begin("HSET k user ann")
        self.read_far()
        for _ in range(60):
            self.evict()
            self.ask("DEL", "k")
            for field in "abc":
                self.ask("HINCRBY", "k", field, 1)
        self.assertLess(self.size(), 3000)
        self.heal()
        self.assertIsNone(self.far("HGET", "k", "user"))

    def test_getdel_without_policy(self) -> None:
        """A GETDEL that finds nothing still wins against an earlier write."""
        self.begin("SET k old", ttl=6, policy="noeviction", data_bytes_max=None)
        self.far("SET", "k", "new")
        self.assertIsNone(self.ask("GETDEL", "k"))
        self.heal()
        self.assertIsNone(self.ask("GET", "k"))

    def test_watch_without_policy(self) -> None:
        """A GETDEL that finds nothing does not abort a WATCH."""
        self.start_capped("noeviction", 2, data_bytes_max=None)
        self.ask("SET", "k", 1, "PX", 50)
        self.cluster.advance(0.1)
        self.ask("WATCH", "k")
        self.assertIsNone(self.connect().ask("GETDEL", "k"))
        self.ask("MULTI")
        self.ask("SET", "k", 2)
        self.assertEqual(self.ask("EXEC"), ["OK"])

    def test_large_range_removal(self) -> None:
        """A range that empties a large value removes no member outside of it."""
        self.begin("ZADD k 100 a 200 b", data_bytes_max=10**7)
        self.far("ZADD", "k", 300, "c")
        self.evict()
        self.ask("ZADD", "k", *[w for n in range(PART_ITEMS + 1) for w in (1, n)])
        self.ask("ZREMRANGEBYSCORE", "k", 0, 5)
        self.heal()
        self.assertEqual(self.ask("ZRANGE", "k", 0, -1), [b"a", b"b", b"c"])


class FlushTests(CappedCase):
    """Only some nodes evict, as during the rolling restart that sets a policy."""

    def test_flush_at_a_node_that_does_not_evict(self) -> None:
        self.start_capped("noeviction", 3)
        for at in 1, 2:
            self.restart(at, eviction_policy="allkeys-lru")
        self.cluster.advance(5)
        near, far = self.connect(0).ask, self.connect(2).ask
        for key in "hash", "last":
            near("HSET", key, "old", 1)
        self.cluster.advance(1)
        self.cut_off(2)
        self.node(1).eviction.evictions.evict({"hash": math.inf, "last": math.inf})
        self.cluster.advance(1)
        self.assertEqual((near("EXISTS", "hash"), near("FLUSHDB")), (0, "OK"))
        self.cluster.advance(0.1)
        far("HSET", "hash", "new", 2)
        self.cluster.network.heal()
        self.cluster.advance(20)
        self.assertEqual(near("HKEYS", "hash"), [b"new"])
