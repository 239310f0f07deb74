"""R46: a member that is away costs disk space, and changes no answer."""

from __future__ import annotations

from math import inf

from tests.support.eviction.capped import VALUE, CappedCase
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.queries.listing import DELETED_MAX


class AbsenceTests(CappedCase):
    """Node 2 is cut off for long."""

    def setUp(self) -> None:
        self.start_capped("noeviction", 3, tombstone_bytes_min=2000)
        self.ask("RPUSH", "jobs", *[VALUE] * 20)
        self.ask("HSET", "session", "user", "ann")
        self.ask("EXPIRE", "session", 20)
        self.ask("SET", "token", VALUE, "EX", 600)
        self.cluster.advance(5)
        self.cut_off(2)
        self.ask_other = self.connect(2).ask
        self.disk = self.cluster.disks[self.names[0]]

    def test_queue_leaves_nothing(self) -> None:
        """The member still learns that the jobs which it has were popped."""
        for _ in range(200):
            self.ask("RPUSH", "jobs", "job")
            self.ask("LPOP", "jobs")
            self.cluster.advance(0.2)
        self.ask("RPUSH", "deleted", *[VALUE] * 40)
        self.ask("DEL", "deleted")
        self.cluster.advance(15)
        self.assertLess(sum(is_internal(key) for key, _ in self.disk.listed("")), 25)
        self.heal()
        self.assertEqual(self.ask_other("LRANGE", "jobs", 0, -1), [b"job"] * 20)

    def test_a_member_without_a_time(self) -> None:
        """Compaction goes on if its only message came before the view named it."""
        self.node(0).members.peer(self.names[2]).heard_at = -inf
        before = self.disk.usage.data
        self.fill("page", 20, "EX", 1)
        self.cluster.advance(20)
        self.assertEqual(self.disk.usage.data, before)

    def test_tombstones_refuse_no_write(self) -> None:
        """A write succeeds even if tombstones take more space than the cap."""
        keys = [f"k{number}" for number in range(2000)]
        self.ask("MSET", *[word for key in keys for word in (key, "v")])
        self.ask("DEL", *keys)
        self.cluster.advance(15)
        self.assertEqual(self.ask("SET", "new", 1), "OK")

    def test_expired_values_free_their_space(self) -> None:
        """Freed values still hide the older writes of the other side."""
        before = self.disk.usage.data
        self.ask_other("SET", "page0000", "older")
        self.fill("page", 20, "EX", 1)
        self.cluster.advance(20)
        self.assertEqual(self.disk.usage.data, before)
        self.heal()
        self.assertEqual(self.ask_other("EXISTS", "page0000"), 0)

    def test_renewal_at_the_member(self) -> None:
        """A value that the member has is kept whole, although it has expired here."""
        self.ask("HSET", "session", "cart", "book")
        self.ask_other("EXPIRE", "session", 1000)
        self.cluster.advance(40)
        self.heal()
        self.assertEqual(self.ask("HLEN", "session"), 2)

    def test_delete_after_expiry(self) -> None:
        """
        A delete of an expired key wins against a renewal, even after the member's slow
        clock has passed the expiry.
        """
        self.heal()
        for key in "redis", "http":
            self.ask("SET", key, VALUE, "EX", 20)
        self.cluster.set_skew(self.names[2], -10 * 10**6)
        self.cluster.advance(2)
        self.cut_off(2)
        self.ask("SET", "unconfirmed", 1)
        for key in "redis", "http":
            self.assertEqual(self.ask_other("EXPIRE", key, 1000), 1)
        self.cluster.advance(40)
        self.assertEqual(self.held("redis"), [])
        self.ask("DEL", "redis")
        self.client().delete(self.names[0], "http")
        self.heal()
        self.assertEqual(self.ask("MGET", "redis", "http"), [None, None])

    def test_clocks_ahead(self) -> None:
        """A value stays that has not expired for the member."""
        self.ask("SET", "unconfirmed", 1)
        for skew_s in 3600, 0:
            for name in self.names[:2]:
                self.cluster.set_skew(name, skew_s * 10**6)
            self.cluster.advance(20)
        self.heal()
        self.assertEqual(self.ask("GET", "token"), VALUE.encode())

    def test_listing_jumps_over_deleted_keys(self) -> None:
        """One page suffices, and its reader is not shown a deleted key elsewhere."""
        keys = [f"k{number:04}" for number in range(3000)]
        self.ask("MSET", *[word for key in keys for word in (key, "v")])
        kept = keys[DELETED_MAX + 1 :: 1000]
        self.ask("DEL", *sorted({*keys} - {*kept}))
        page = self.ask("SCAN", 0, "MATCH", "k*", "COUNT", 100)
        self.assertEqual(page, [b"0", [key.encode() for key in kept]])

    def test_seals_do_not_hurry_other_replicas(self) -> None:
        """
        After a heal, the passes of other replicas leave the event loop to clients.
        """
        keys = [f"k{number}" for number in range(500)]
        self.ask("MSET", *[word for key in keys for word in (key, "v")])
        self.ask("DEL", *keys)
        self.cluster.advance(1)
        passes = self.node(1).replication.compactor._passes
        before = passes._count_writes()
        self.heal()
        self.assertGreaterEqual(self.node(0).replication.compactor.seals, len(keys))
        self.assertLess(passes._count_writes() - before, len(keys) // 10)

    def test_fields_that_come_and_go(self) -> None:
        """A hash keeps nothing of the counts that its writer has removed."""
        self.ask("HINCRBY", "open", "all", 1)
        # So few that the hash would not move to pages, which leaves a small head.
        for number in range(40):
            self.ask("HINCRBY", "open", number, 1)
            self.ask("HDEL", "open", number)
        self.assertLess(len(self.disk.versions("open")[0].value or b""), 200)

    def test_fields_of_two_writers(self) -> None:
        """
        Each writer drops its own removed totals, although the key always has siblings.
        """
        for number in range(12):
            self.cluster.network.heal()
            self.cluster.advance(4)
            self.cut_off(2)
            for ask, other in (self.ask, "b"), (self.ask_other, "a"):
                ask("HDEL", "open", *[f"{other}{number - 1}.{n}" for n in range(5)])
                for n in range(5):
                    ask("HINCRBY", "open", f"{'ab'.strip(other)}{number}.{n}", 1)
        self.heal()
        self.assertEqual(self.ask("HLEN", "open"), 10)
        for version in self.disk.versions("open"):
            self.assertLess(len(version.value or b""), 1200)


class SecondAbsenceTests(CappedCase):
    """The replica that seals dies while another member is away."""

    def test_expired_values_go_on_being_freed(self) -> None:
        """
        The next replica reads all tombstones in vain, and does not rest after that.
        """
        self.start_capped("noeviction", 3, compact_versions=5, compact_pause_s=0.1)
        self.cut_off(2)
        for number in range(200):
            self.ask("SET", f"old{number}", VALUE[:300], "EX", 1)
        self.cluster.advance(16)
        self.cluster.kill(self.names[0])
        self.cluster.advance(12)
        self.fill("new", 5, "EX", 1, at=1)
        self.cluster.advance(6)
        self.assertEqual(self.held("new", at=1), [])


class HealTests(CappedCase):
    """The tombstones of an absence are sealed and dropped after it."""

    def test_other_replicas_keep_up_with_the_seals(self) -> None:
        """
        The other replicas have read the tombstones in vain, but do not rest once seals
        arrive.
        """
        self.start_capped("noeviction", 2, compact_versions=5, compact_pause_s=0.1)
        self.cut_off(1)
        for number in range(200):
            self.ask("SET", number, 1)
            self.ask("DEL", number)
        self.cluster.advance(16)
        resume = self.pause("compaction", self.node(0))
        self.cluster.network.heal()
        self.cluster.advance(12)
        self.ask("SET", "k", 1)  # The first pass has dropped their pasts.
        self.cluster.advance(12)
        ends_in_s = (
            self.node(1).replication.compactor._backoff_ends
            - self.node(1).runtime.now()
        )
        self.assertGreater(ends_in_s, 22)
        resume()
        self.cluster.advance(22)
        self.assertEqual(self.figures(1)["tombstone_bytes"], 0)


class ResumeTests(CappedCase):
    """R15: node 1 restarts while it reaches no other replica."""

    def setUp(self) -> None:
        self.start_capped("noeviction", 2)
        self.ask("RPUSH", "jobs", "first", "second")
        self.cluster.advance(1)
        self.cut_off(1)

    def test_own_disk(self) -> None:
        """
        With its own disk the node becomes the primary of its side.  Its HTTP answers
        are stale until the heal.
        """
        self.restart(1)
        self.cluster.advance(3)
        ask, client = self.connect(1).ask, self.client()
        self.assertEqual(ask("LPOP", "jobs"), b"first")
        self.assertEqual(ask("SET", "lock", 1, "NX"), "OK")
        self.assertEqual((client.get(self.names[1], "lock"), client.stale), ("1", True))
        self.heal()
        self.assertEqual(
            (client.get(self.names[1], "lock"), client.stale), ("1", False)
        )

    def test_empty_disk(self) -> None:
        """A node without its data does not resume, since it would grant every lock."""
        self.cluster.kill(self.names[1], keep_disk=False)
        self.cluster.start([self.names[1]], view=self.names)
        self.cluster.advance(20)
        self.assert_refused(self.connect(1).ask("SET", "lock", 1, "NX"), "TRYAGAIN")


class RolesTests(CappedCase):
    """R15: which of the nodes beyond the first K resume."""

    def test_former_stand_in(self) -> None:
        """A proxy does not resume, even if it has the data of its time as a replica."""
        self.start_capped("noeviction", 4)
        self.cut_off(0)
        self.assertTrue(self.node(3).replication.standing.serves)
        self.cluster.network.heal()
        self.cluster.advance(5)
        self.cut_off(3)
        self.cluster.advance(10)
        self.assertFalse(self.node(3).replication.standing.serves)

    def test_stand_in(self) -> None:
        """
        A node resumes if it was a replica until it restarted, as a site's replica is.
        """
        self.start_capped("noeviction", 4)
        self.cut_off(0)
        self.cut_off(3)
        self.restart(3)
        self.cluster.advance(6.5)
        self.assertEqual(self.connect(3).ask("SET", "lock", 1, "NX"), "OK")
        self.assertTrue(self.node(3).replication.standing.serves)
