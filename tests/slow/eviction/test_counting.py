"""R45: the cap counts what clients can read."""

from __future__ import annotations

import math

from tests.support.eviction.capped import CAP, VALUE, CappedCase
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.replication.compaction import row_sweeper
from twisted_kvs.storage.api import START, VersionSummary

RESERVE = """
local job = redis.call('LPOP', KEYS[1])
if job then redis.call('ZADD', KEYS[2], 1, job) end
return job
"""


class UnreadTests(CappedCase):
    """What no read shows takes no room, however long compaction waits."""

    def test_expired_values(self) -> None:
        """Expired values neither block writes nor push out live keys."""
        for policy in "noeviction", "allkeys-lru":
            self.start_capped(policy, 3)
            self.fill("session", 40)
            self.cluster.kill(self.names[2])
            for turn in range(10):
                self.fill(f"page{turn}.", 50, "PX", 900)
                self.cluster.advance(0.9)
            self.assertEqual(len(self.held("session")), 40)
            self.assertEqual(self.figures()["evicted_keys"], 0)

    def test_expired_list(self) -> None:
        """
        The rows of an expired list take no room, although they wait for the absent
        member.
        """
        self.start_capped("noeviction", 2)
        self.ask("RPUSH", "list", *[VALUE] * 80)
        self.ask("EXPIRE", "list", 6)
        self.cut_off(1)
        self.cluster.advance(1)
        self.fill("k", 90)

    def test_list_with_a_ttl(self) -> None:
        """The rows of a list count until it expires."""
        self.start_capped("noeviction")
        self.ask("RPUSH", "list", *[VALUE] * 110)
        self.ask("EXPIRE", "list", 1000)
        self.cluster.advance(5)
        self.assert_refused(self.ask("SET", "new", 1), "OOM")
        self.assertEqual(self.ask("LRANGE", "list", 0, -1), [VALUE.encode()] * 110)

    def test_rows_are_examined_in_slices(self) -> None:
        """A write at the cap does not wait for the rows of all lists."""
        self.start_capped("noeviction")
        for number in range(5):
            self.ask("RPUSH", f"list{number}", *[VALUE] * 4)
        rows = self.node(0).replication.compactor.rows
        for number in range(5):
            rows.changed(f"list{number}")
        self.patch(row_sweeper, "SLICE_ROWS", row_sweeper.SEEK_ROWS + 3)
        self.assertTrue(rows.sweep_at_cap())

    def test_row_that_is_stored_early(self) -> None:
        """
        A row is subtracted once, although the store shows it before its commit ends.
        """
        self.start_capped("allkeys-lru")
        node, disk = self.node(0), self.cluster.disks[self.names[0]]
        disk.delay_s = 0.5, 0.5
        self.connect().send("RPUSH", "list", VALUE * 5)
        self.cluster.advance(0.1)
        assert disk.open_commit is not None
        [row] = [one for one in disk.open_commit.insert if is_internal(one.key)]
        early = VersionSummary(row.key, len(row.value or b""), row.ts, 0, START)
        patch = self.patch(disk, "by_key", lambda first: iter([early]))
        node.eviction.evictions.evict({"list": math.inf})
        node.replication.compactor.rows.sweep_at_cap()
        patch.restore()
        self.cluster.advance(20)
        self.assertEqual(node.replication.compactor.rows.orphaned_bytes, 0)

    def test_clock_is_set_back(self) -> None:
        """Values that are shown again count again."""
        self.start_capped("noeviction", 2)
        self.fill("k", 50, "EX", 1000)
        self.cut_off(1)
        for skew_s, count in (2000, 0), (0, 50):
            self.cluster.set_skew(self.names[0], skew_s * 10**6)
            self.cluster.advance(1)
            self.assertEqual(round(self.figures()["bytes"] / 1000), count)

    def test_losing_siblings(self) -> None:
        """Keys that both sides have written count once, and keep their siblings."""
        self.start_capped("noeviction", 2)
        self.cut_off(1)
        for at in range(2):
            self.fill("k", 60, at=at)
        self.heal()
        self.fill("more", 35)
        self.assertEqual(len(self.node(0).replica.antichains.durable("k0000")), 2)


class FullTests(CappedCase):
    """A queue has filled the cap."""

    def setUp(self) -> None:
        self.start_capped("noeviction")
        self.ask("SET", "key", VALUE)
        self.ask("RPUSH", "jobs", *[f"{n}{VALUE}" for n in range(110)])
        self.assert_refused(self.ask("SET", "new", 1), "OOM")

    def test_write_that_frees_room(self) -> None:
        """Both ports take a write that frees room, and refuse one that adds data."""
        self.assertEqual(self.ask("SET", "key", VALUE[:500]), "OK")
        self.assertEqual(self.client().put(self.names[0], "key", 1).status, 200)
        self.assertEqual(self.client().put(self.names[0], "key", 10).status, 507)
        self.assert_refused(self.ask("APPEND", "key", VALUE), "OOM")

    def test_script_that_has_written(self) -> None:
        """
        A script that has written goes on, as in Redis.  One that begins by adding data
        is refused.
        """
        self.assertEqual(
            self.ask("EVAL", RESERVE, 2, "jobs", "taken"), b"0" + VALUE.encode()
        )
        adds = "redis.call('SET', 'new', 1) return redis.call('DEL', 'none')"
        self.assert_refused(self.ask("EVAL", adds, 0), "OOM")

    def test_deleted_list(self) -> None:
        """The room of a deleted list is free for the next command."""
        self.ask("DEL", "jobs")
        self.assertEqual(self.ask("SET", "new", "v" * (CAP // 2)), "OK")
