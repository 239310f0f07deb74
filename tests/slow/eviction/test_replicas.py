"""Eviction among several nodes, and in partitions (R45)."""

from __future__ import annotations

import math

from tests.support.eviction.capped import CAP, VALUE, CappedCase
from twisted_kvs.core.causality import covers
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.versions import visible
from twisted_kvs.simulation.world.values import durable_values
from twisted_kvs.web.answers import Answers


class SharedReadTests(CappedCase):
    """LRU counts the reads at all nodes."""

    def setUp(self) -> None:
        self.start_capped("allkeys-lru", 4)
        self.fill("k", 90)
        self.cluster.advance(10)

    def test_reads_elsewhere(self) -> None:
        """A key stays that was read at another node, and the read writes nothing."""
        before = self.node(0).replica.durable.vv
        for at in range(4):
            self.client().get(self.names[at], f"k000{at}")
        self.cluster.advance(1)
        self.assertEqual(self.node(0).replica.durable.vv, before)
        self.fill("new", 50)
        self.assertEqual(self.held("k000"), [f"k000{n}" for n in range(4)])

    def test_restart(self) -> None:
        """A node gets its own reads back from the others."""
        self.ask("GET", "k0000")
        self.cluster.advance(1)
        self.restart(0, data_bytes_max=CAP // 2)
        self.assertEqual(self.held("k000"), ["k0000"])


class PartitionTests(CappedCase):
    """Node 2 is cut off while node 0 evicts."""

    def setUp(self) -> None:
        self.start_capped("allkeys-lru", 3)
        self.ask("SET", "key", "first")
        self.ask("HSET", "hash", "field", "first")
        self.cluster.advance(5)
        self.cut_off(2)
        self.ask_other = self.connect(2).ask

    def evict_all(self) -> None:
        """Displace the present keys, and leave room for those of the other side."""
        self.fill("k", 105)
        self.assertEqual(self.held(), self.held("k0"))
        self.ask("DEL", *self.held()[:10])

    def test_concurrent_write_wins(self) -> None:
        """
        A concurrent write wins although the eviction is later, and the writer's clock
        is an hour behind.
        """
        self.cluster.set_skew(self.names[2], -3600 * 10**6)
        self.client().put(self.names[2], "key", "second")
        self.evict_all()
        self.heal()
        self.assertEqual(self.ask("GET", "key"), b"second")

    def test_no_older_value(self) -> None:
        """What the evicted value had beaten stays away."""
        self.ask_other("SET", "key", "second")
        self.ask("SET", "key", "third")
        self.evict_all()
        self.heal()
        self.assertIsNone(self.ask("GET", "key"))

    def test_delete_after_eviction(self) -> None:
        """DEL of an evicted key wins against a renewal on the other side."""
        self.ask_other("EXPIRE", "key", 1000)
        self.evict_all()
        self.assertEqual(self.ask("DEL", "key"), 0)
        self.heal()
        self.assertIsNone(self.ask("GET", "key"))

    def churn(self, *sides: int) -> None:
        """Write twelve times the cap in a minute; the tombstones must stay few."""
        for number in range(12):
            for at in sides:
                self.fill(f"k{at}.{number}.", 100, at=at)
            self.cluster.advance(5)
            for at in range(3):
                self.assertLessEqual(self.figures(at)["bytes"], CAP)
                self.assertLess(self.figures(at)["tombstone_bytes"], CAP / 2)

    def test_space_is_bounded(self) -> None:
        """
        Space is bounded on both sides, however long the partition lasts.  Afterwards
        nothing is left over.
        """
        self.churn(0, 2)
        self.assertEqual(self.figures()["bypassed"], [self.names[2]])
        self.heal()
        for at in range(3):
            figures = self.figures(at)
            self.assertEqual((figures["tombstone_bytes"], figures["bypassed"]), (0, []))

    def test_no_older_value_after_a_long_time(self) -> None:
        """
        An older value stays away even if the eviction's tombstone is gone and the nodes
        restart.
        """
        self.ask_other("SET", "key", "second")
        self.ask("SET", "key", "third")
        self.churn(0)
        self.ask("DEL", *self.held()[:10])
        self.cluster.advance(10)
        self.restart(0)
        self.restart(1)
        self.heal()
        self.assertIsNone(self.ask_other("GET", "key"))
        self.assertEqual(self.figures(2)["dropped_writes"], 1)

    def test_no_older_value_from_the_other_replica(self) -> None:
        """The returning member meets the replica that has not written the seals."""
        self.ask_other("SET", "key", "second")
        self.ask("SET", "key", "third")
        self.churn(0)
        self.ask("DEL", *self.held()[:10])
        self.cluster.advance(10)
        self.cluster.network.heal()
        self.cut_off(0)
        self.assertIsNone(self.ask_other("GET", "key"))
        self.assertEqual(self.figures(2)["dropped_writes"], 1)

    def test_other_writes_survive(self) -> None:
        """The returning member keeps the keys that were not evicted, and its CRDTs."""
        self.ask_other("SET", "session", "kept")
        self.ask_other("HSET", "hash", "other", "new")
        self.ask("HSET", "hash", "field", "second")
        self.churn(0)
        self.ask("DEL", *self.held()[:10])
        self.ask("HSET", "hash", "again", "1")
        self.assertEqual(self.figures()["bypassed"], [self.names[2]])
        self.heal()
        self.assertEqual(self.ask("GET", "session"), b"kept")
        self.assertEqual(self.ask("HLEN", "hash"), 3)

    def test_deletes_stay(self) -> None:
        """Only evictions are forgotten, so nothing brings a deleted key back."""
        self.ask_other("SET", "deleted", "older")
        self.ask_other("EXPIRE", "key", 1000)
        self.ask("SET", "deleted", "newer")
        self.ask("DEL", "deleted")
        self.churn(0)
        self.assertEqual(self.ask("DEL", "key", *self.held()[:10]), 10)
        self.heal()
        self.assertEqual(self.ask("MGET", "deleted", "key"), [None, None])

    def test_no_older_value_for_a_moment(self) -> None:
        """No replica shows an outdated value once it knows of the newer write."""
        self.ask_other("SET", "key", "second")
        self.ask("SET", "key", "third")
        [newer] = self.node(0).replica.antichains.durable("key")
        self.churn(0)
        self.ask("DEL", *self.held()[:10])
        self.cluster.network.heal()
        for _ in range(5000):
            self.cluster.advance(0.001)
            for node in map(self.node, range(3)):
                if covers(node.replica.durable.vv, newer.dot):
                    self.assertIsNone(visible(durable_values(node)("key")))
        self.assertTrue(covers(self.node(2).replica.durable.vv, newer.dot))

    def test_member_that_does_not_evict(self) -> None:
        """The others evict the outdated values of a member that has no cap."""
        self.restart(2, data_bytes_max=None)
        self.connect(2).ask("SET", "key", "second")
        self.ask("SET", "key", "third")
        self.churn(0)
        self.ask("DEL", *self.held()[:10])
        self.heal()
        self.assertIsNone(self.ask("GET", "key"))

    def test_missing_writes(self) -> None:
        """Eviction goes on if all new values come after a write that is missing."""
        client = self.client()
        client.put(self.names[2], "elsewhere", 1)
        for number in range(130):
            self.assertEqual(client.put(self.names[0], f"k{number}", VALUE).status, 201)
        self.cluster.advance(1)
        self.assertLessEqual(self.figures()["bytes"], CAP)

    def test_missing_write_of_the_key(self) -> None:
        """An eviction does not replace a write that only another client has named."""
        client = self.client()
        client.put(self.names[2], "elsewhere", 1)
        client.put(self.names[0], "key", "second")
        client.put(self.names[2], "key", "third")
        client.put(self.names[0], "other", 1)
        self.node(0).eviction.evictions.evict({"key": math.inf})
        self.heal()
        self.assertEqual(self.ask("GET", "key"), b"third")


class SlowClockTests(CappedCase):
    """Nodes 0 and 1 have a value that node 2 lacks; node 1 is an hour behind."""

    def setUp(self) -> None:
        self.start_capped("volatile-lru", 3)
        self.cluster.set_skew(self.names[1], -3600 * 10**6)
        self.cut_off(2)

    def evict_apart(self, *evicting: int) -> None:
        """Write the value, separate all nodes, and let some of them evict it."""
        self.ask("SET", "key", "first", "EX", 1000)
        self.cluster.network.partition(*[[name] for name in self.names])
        self.cluster.advance(5)
        for at in evicting:
            self.assertTrue(self.node(at).eviction.evictions.evict({"key": math.inf}))
            self.node(at).committer.kick()

    def put_second(self) -> None:
        """Replace the value over HTTP, where a write keeps its early timestamp."""
        self.cluster.wait(Answers(self.node(1)).put("key", b'"second"', EMPTY_PAYLOAD))

    def assert_ends_with(self, value: bytes | None) -> None:
        """Check all stores after the partition and after compaction."""
        self.heal()
        for disk in self.cluster.disks.values():
            shown = visible(disk.stored("key"))
            self.assertEqual(shown and shown.value, value)

    def test_replacing_write_wins(self) -> None:
        """A write that has replaced the value wins against the value's eviction."""
        self.evict_apart(0)
        self.connect(1).ask("SET", "key", "second")
        self.connect(1).ask("SET", "key", "third")
        self.assert_ends_with(b'"third"')

    def test_winner_among_writes(self) -> None:
        """Timestamps decide between two writes, as they would without the eviction."""
        self.connect(2).ask("SET", "key", "concurrent")
        self.evict_apart(0)
        self.put_second()
        self.assert_ends_with(b'"concurrent"')

    def test_two_evictions(self) -> None:
        """A write that the value has beaten stays away if two nodes evict the value."""
        self.connect(2).ask("SET", "key", "older")
        self.evict_apart(0, 1)
        self.assert_ends_with(None)

    def test_past_is_gone_at_one_replica(self) -> None:
        """Replicas agree although one has compacted without the evicting member."""
        self.evict_apart(0)
        self.put_second()
        self.cluster.network.heal()
        self.cut_off(0)
        replica = self.node(2).replica
        replica.compact(["key"], replica.durable.vv, seal=False)
        self.cluster.network.heal()
        self.cut_off(2)
        self.assertEqual(self.ask("GET", "key"), b"second")
        self.assert_ends_with(None)


class LastResortTests(CappedCase):
    """Space is bounded also where eviction cannot keep up."""

    def test_writes_faster_than_eviction(self) -> None:
        """If eviction falls far behind, writes wait, but deletes work."""
        self.start_capped("allkeys-lru", commit_bytes_max=60_000)
        evictor = self.node(0).eviction.evictor
        self.fill("k", 100)
        evictor.stop()
        for key in "ab":
            self.assertEqual(self.ask("SET", key, VALUE * 50), "OK")
        line = self.connect()
        line.send("SET", "c", VALUE)
        self.cluster.advance(2)
        self.assertEqual(line.received(), [])
        self.assertEqual(self.ask("DEL", "a"), 1)
        self.assertEqual(line.answer(), "OK")
