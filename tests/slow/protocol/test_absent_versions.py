"""R46: an absent member may have any version."""

from __future__ import annotations

from itertools import count

from tests.support.eviction.capped import VALUE, CappedCase
from tests.support.outlines import no_load
from twisted_kvs.core.gc.key_filter import may_have
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.queries import listing
from twisted_kvs.requests.feed.key_changes import describe
from twisted_kvs.storage import api


class ExpiredTests(CappedCase):
    """Values expire while node 2 is cut off; there is no cap."""

    def setUp(self) -> None:
        self.start_capped("noeviction", 3, data_bytes_max=None)
        self.ask("SET", "key", 1000)
        self.cut_off(2)
        self.ask_other = self.connect(2).ask

    def test_merges_as_after_a_short_partition(self) -> None:
        """What a freed value has overwritten or beaten does not return."""
        self.ask_other("SADD", "set", "a")
        for key in "key", "set":
            self.ask("SET", key, VALUE, "EX", 1)
        self.cluster.advance(16)
        self.assertEqual(self.held(), [])
        self.assertEqual(self.ask_other("INCR", "key"), 1001)
        self.heal()
        self.assertEqual(self.ask("GET", "key"), b"1")
        self.assertEqual((self.ask("KEYS", "*"), self.ask("DBSIZE")), ([b"key"], 1))
        self.assertFalse(self.cluster.disks[self.names[0]].versions("set"))
        self.assertEqual(self.figures(2)["evicted_keys"], 0)

    def test_crdt_waits_whole(self) -> None:
        """The longer TTL of a concurrent hash holds for its fields, too."""
        for ask, ttl_s in (self.ask, 2), (self.ask_other, 900):
            ask("HSET", "hash", ttl_s, VALUE)
            ask("EXPIRE", "hash", ttl_s)
        self.cluster.advance(16)
        self.heal()
        self.assertEqual(self.ask("HLEN", "hash"), 2)

    def test_clock_is_set_back(self) -> None:
        """A member for which the value has not expired counts an eviction."""
        self.ask("SET", "key", VALUE, "EX", 1)
        self.cluster.advance(16)
        self.trust_own_clocks()
        self.cluster.set_skew(self.names[2], -50 * 10**6)
        self.heal()
        self.assertEqual([self.figures(at)["evicted_keys"] for at in (0, 2)], [0, 1])

    def test_overwritten_with_a_slow_clock(self) -> None:
        """The write wins on the disks, too: its past stays beside the freed value."""
        self.heal()
        self.trust_own_clocks()
        self.cluster.set_skew(self.names[2], -10 * 10**6)
        self.cluster.advance(2)
        self.ask("SET", "key", VALUE, "EX", 10)
        self.cut_off(2)
        self.ask_other("SET", "key", "new")
        self.cluster.advance(30)
        self.assertEqual(self.held(), [])
        self.heal()
        for at in range(3):
            self.restart(at)
        self.assertEqual(self.connect().ask("GET", "key"), b"new")
        self.assertEqual(self.figures()["bytes"], len('key"new"'))

    def test_renewal_is_no_conflict(self) -> None:
        """A freed value that the renewal has replaced is no sibling for clients."""
        self.heal()
        self.ask("SET", "key", VALUE, "EX", 10)
        self.cut_off(2)
        self.assertEqual(self.ask_other("PERSIST", "key"), 1)
        etag = self.node(2).replica.read("key", EMPTY_PAYLOAD).etag
        self.cluster.advance(25)
        self.assertEqual(self.held(), [])
        self.heal()
        read = self.node(0).replica.read("key", EMPTY_PAYLOAD)
        self.assertEqual((read.etag, read.siblings), (etag, 1))

    def test_watch(self) -> None:
        """To free an expired value is no change of its key."""
        self.ask("SET", "key", VALUE, "EX", 1)
        self.cluster.advance(1.2)
        self.ask("WATCH", "key")
        self.cluster.advance(16)
        self.assertEqual(self.held(), [])
        self.ask("MULTI"), self.ask("SET", "key", "new")
        self.assertEqual(self.ask("EXEC"), ["OK"])

    def test_event_of_a_freed_value(self) -> None:
        """
        Freeing a value is an eviction only for a node by whose clock the value has not
        expired.
        """
        self.ask("SET", "key", VALUE, "EX", 1)
        self.cluster.advance(16)
        old, freed = [self.cluster.disks[self.names[n]].stored("key") for n in (2, 0)]
        now_us = self.cluster.wall_us(self.names[2])
        for wall_us, name in (now_us, "del"), (now_us - 16 * 10**6, "evicted"):
            change = describe(freed[0].dot, old, freed, wall_us, no_load)
            self.assertEqual(change.names, (name,))

    def test_listings_jump(self) -> None:
        """SCAN and RANDOMKEY read no more beside more expired values."""
        self.patch(listing, "DELETED_MAX", 1)
        reader, taken = self.cluster.disks[self.names[0]]._reader, list[int]()
        for prefix, keys in ("a", 10), ("b", 90):
            for n in range(keys):
                self.ask("SET", f"{prefix}{n}", 1, "EX", 1)
            self.cluster.advance(16)
            rows = count()
            reader.row_trace = lambda _, row, rows=rows: (next(rows), row)[1]
            self.assertEqual(self.ask("SCAN", 0), [b"0", [b"key"]])
            self.assertEqual(self.ask("RANDOMKEY"), b"key")
            taken.append(next(rows))
        self.assertLess(taken[1], taken[0] + 40)

    def test_many_with_one_expiry(self) -> None:
        """All expired values are freed, even if they take several queries."""
        self.patch(api, "OUTLINES_MAX", 2)
        at_s = self.cluster.wall_us(self.names[0]) // 10**6 + 3
        self.fill("late", 4, "EXAT", at_s)
        self.fill("early", 1, "EXAT", at_s - 1)
        self.cluster.advance(16)
        self.assertEqual(self.held(), ["key"])

    def test_late_arrival(self) -> None:
        """The expired values that a second member brings back are freed, too."""
        self.cut_off(1)
        self.fill("late", 1, "EX", 1, at=1)
        self.ask("SET", "key", VALUE, "EX", 2)
        self.cluster.advance(16)
        self.cluster.network.heal()
        self.cut_off(2)
        self.cluster.advance(6)
        self.assertEqual(self.held(at=1), [])


class EvictedTests(CappedCase):
    """Node 0 evicts while partitions shift."""

    def setUp(self) -> None:
        self.start_capped("allkeys-lru", 3)

    def shift(self, *alone: int) -> None:
        self.cluster.network.heal()
        for name in [self.names[at] for at in alone]:
            self.cluster.network.partition([name], [n for n in self.names if n != name])
        self.cluster.advance(6)

    def forget_evictions(self, prefix: str = "x") -> None:
        """Evict all keys, and so many more that their tombstones are forgotten."""
        self.fill(prefix * 200, 180, "EX", 15)
        self.cluster.advance(20)
        self.assertIn(self.names[2], self.figures()["bypassed"])

    def test_carried_by_a_third_member(self) -> None:
        """A list stays whole, although node 0 made it after it had lost node 2."""
        self.shift(2)
        self.ask("RPUSH", "list", *range(100))
        for alone in (0,), (0, 2), (2,):
            self.shift(*alone)
        self.forget_evictions()
        self.assertEqual(self.connect(2).ask("RPUSH", "list", 100), 101)
        self.heal()
        wanted = [b"%d" % number for number in range(101)]
        self.assertEqual(self.ask("LRANGE", "list", 0, -1), wanted)

    def test_eviction_of_a_crdt_stays(self) -> None:
        """
        Without the eviction, the node would use an old writer id, and remove the fields
        that it forgot.
        """
        self.ask("HSET", "hash", "a", 1)
        self.shift(1)
        self.ask("HSET", "hash", "b", 1)
        self.shift(1, 2)
        for at in 1, 2:
            self.connect(at).ask("HSET", "hash", at, 1)
        self.forget_evictions()
        self.shift(2)
        self.ask("HSET", "hash", "c", 1)
        self.heal()
        self.assertEqual(self.ask("HGET", "hash", "b"), b"1")

    def test_record_ends_member_by_member(self) -> None:
        """
        A member that is back keeps its new writes, while those of the absent one are
        still outdated.
        """
        self.shift(1, 2)
        self.connect(2).ask("SET", "key", "older")
        self.ask("SET", "key", "newer")
        self.forget_evictions()
        self.shift(2)
        self.assertEqual(self.figures()["bypassed"], [self.names[2]])
        self.heal()
        self.assertIsNone(self.ask("GET", "key"))

    def test_filter_survives_a_restart(self) -> None:
        """Later evictions are added to the stored filter."""
        self.shift(1, 2)
        self.ask("SET", "key", "newer")
        self.forget_evictions()
        self.restart(0)
        self.cluster.advance(5)
        self.forget_evictions("y")
        self.assertTrue(may_have(self.node(0).replica.forgotten, "key"))
