"""A burst of writes does not load the long values that it replaces (R64)."""

from __future__ import annotations

from itertools import repeat

from tests.resp.notifications import PATTERN, told
from tests.resp.redis_case import RedisCase
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.core import unread
from twisted_kvs.core.memory_limits import PLENTY
from twisted_kvs.core.messages.losses import AskLosses
from twisted_kvs.core.replica.operations.step_snapshot import StepSnapshot
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.versions import Version
from twisted_kvs.storage.sqlite.store import SqliteStorage

COUNT, VALUE = 40, "v" * 10_000
KEYS = [f"file:{number}" for number in range(COUNT)]
LOADED_MAX = 4
"""How many of the values a burst may load."""


class BurstCase(RedisCase):
    """Two replicas have long values on their disks, and none in memory."""

    def setUp(self) -> None:
        self.patch(unread, "LOADED_BYTES_MAX", LOADED_MAX * len(VALUE))
        self.start(2, 2)
        self.cluster.advance(3)
        self.line, self.injector = self.connect(0), self.simulation.injector
        for key in KEYS:
            self.line.ask("SET", key, VALUE)
        self.cluster.advance(15)
        self.commits: list[Commit] = []
        for disk in self.cluster.disks.values():
            begin = disk._on_commit
            self.patch(disk, "_on_commit", lambda c, f=begin: self.note(c, f))

    def note(self, commit: Commit, begin: object) -> None:
        assert callable(begin)
        self.commits.append(commit)
        begin(commit)

    def store_hashes(self) -> None:
        """Replace each value by a hash of about the same size."""
        for key in KEYS:
            self.line.ask("DEL", key)
            self.line.ask("HSET", key, "field", VALUE)
        self.cluster.advance(15)
        self.commits.clear()

    def assert_bounded(self, removed_count: int = 2 * COUNT) -> None:
        """Assert that both replicas have removed all values, few of them loaded."""
        self.cluster.advance(15)
        removed = [
            [one for one in commit.removed if len(one.value or b"") >= len(VALUE)]
            for commit in self.commits
        ]
        self.assertEqual(sum(map(len, removed)), removed_count)
        loaded = [[v for v in one if not unread.is_unread(v)] for one in removed]
        self.assertLessEqual(max(map(len, loaded)), LOADED_MAX)


class BurstTests(BurstCase):
    """Each way to replace many values at once."""

    def test_del(self) -> None:
        """One command deletes all keys, and one push brings the tombstones."""
        self.assertEqual(self.line.ask("DEL", *KEYS), COUNT)
        self.assert_bounded()

    def test_mset(self) -> None:
        """One command overwrites them with short values."""
        self.line.ask("MSET", *[word for key in KEYS for word in (key, "short")])
        self.assert_bounded()
        self.assertEqual(self.line.ask("MGET", *KEYS), [b"short"] * COUNT)

    def test_hashes(self) -> None:
        """The delete of a hash is derived from its value, which is not kept."""
        self.store_hashes()
        self.assertEqual(self.line.ask("DEL", *KEYS), COUNT)
        self.assert_bounded()
        self.assertEqual(self.line.ask("EXISTS", *KEYS), 0)

    def test_returning_member(self) -> None:
        """One small delta brings all tombstones."""
        self.injector.kill(1)
        for key in KEYS:
            self.line.ask("DEL", key, limit_s=10)
        self.cluster.advance(5)
        self.injector.start(1)
        self.assert_bounded()

    def test_member_returns_to_freed_values(self) -> None:
        """A freed value has the timestamp of its original, yet is no new TTL (R46)."""
        for key in KEYS:
            self.line.ask("SET", key, VALUE, "EX", 30)
        self.cluster.advance(15)
        self.injector.kill(1)
        self.line.ask("SET", "other", "1", limit_s=10)
        self.cluster.advance(60)
        self.assertTrue(self.node(0).replica.antichains.durable(KEYS[0])[0].is_freed)
        self.commits.clear()
        self.injector.start(1)
        self.assert_bounded(COUNT)

    def test_flush(self) -> None:
        """FLUSHDB reads few of the values; its keys are locked meanwhile."""
        loaded, load = list[str](), Keyspace._load

        def counted(keyspace: Keyspace, key: str) -> None:
            loaded.append(key)
            load(keyspace, key)

        self.patch(Keyspace, "_load", counted)
        self.assertEqual(self.line.ask("FLUSHDB"), "OK")
        self.assertEqual(len(loaded), LOADED_MAX)
        self.assert_bounded()


class ReadTests(BurstCase):
    """The values of a burst are unread, and something needs them."""

    def test_read_before_the_commit(self) -> None:
        """A read shows the old value until the commit is published."""
        disk, reader = self.cluster.disks[self.names[0]], self.connect(0)
        disk.is_stalled = True
        self.line.send("DEL", *KEYS)
        self.cluster.advance(0.05)
        assert disk.open_commit is not None and disk.open_commit.has_unread
        if disk._thread.held is None:
            disk._write(disk.open_commit)
        reader.ask("READONLY")
        self.assertEqual(reader.ask("GET", KEYS[-1]), VALUE.encode())

    def test_long_read(self) -> None:
        """A read across several turns shows a value that the store erases meanwhile."""
        disk = self.cluster.disks[self.names[0]]
        disk.is_stalled = True
        self.line.send("DEL", *KEYS)
        self.cluster.advance(0.05)
        self.assertTrue(self.node(0).replica.antichains.has_unread)
        snapshot = StepSnapshot(
            self.node(0).replica, locks=False, former_bytes_max=PLENTY.former_bytes
        )
        disk.is_stalled = False
        self.cluster.advance(15)
        values = {one.value for key in KEYS for one in snapshot.siblings(key)}
        self.assertEqual([type(value) for value in values], [bytes])
        self.assertIn(VALUE.encode(), values.pop())

    def test_subscriber(self) -> None:
        """The search for expired keys looks at all pending keys, and loads none."""
        self.store_hashes()
        self.connect(0).ask("PSUBSCRIBE", PATTERN)
        self.cluster.advance(1)
        self.cluster.disks[self.names[0]].is_stalled = True
        self.line.send("DEL", *KEYS)
        self.cluster.advance(0.05)
        loaded, load = list[Version](), SqliteStorage.with_value

        def counted(storage: SqliteStorage, version: Version) -> Version:
            loaded.append(version)
            return load(storage, version)

        self.patch(SqliteStorage, "with_value", counted)
        self.cluster.advance(0.5)
        self.assertEqual(len(loaded), 0)
        self.cluster.disks[self.names[0]].is_stalled = False

    def test_full_disk(self) -> None:
        """The values are whole after a rollback."""
        self.injector.kill(1)
        self.cluster.advance(5)
        self.injector.full(0, True)
        self.assert_refused(self.line.ask("DEL", *KEYS, limit_s=10), "MISCONF")
        self.assertEqual(self.line.ask("MGET", *KEYS), [VALUE.encode()] * COUNT)

    def test_concurrent_delete(self) -> None:
        """A later value stays beside the tombstone, and is read whole."""
        other = self.connect(1)
        self.injector.partition(1)
        self.cluster.advance(8)
        self.line.ask("DEL", *KEYS, limit_s=10)
        for key in KEYS:
            other.ask("SET", key, VALUE.upper(), limit_s=10)
        self.injector.heal()
        self.cluster.advance(10)
        for line in self.connect(0), self.connect(1):
            line.ask("READONLY")
            self.assertEqual(line.ask("MGET", *KEYS), [VALUE.upper().encode()] * COUNT)


class ComparisonTests(BurstCase):
    """Equal values are found equal, although a placeholder equals only itself."""

    def test_event_of_a_new_ttl(self) -> None:
        """EXPIRE sends no event "set"."""
        subscriber = self.connect(0)
        subscriber.ask("PSUBSCRIBE", PATTERN)
        self.cluster.advance(1)
        self.line.ask("MULTI")
        for key in KEYS:
            self.line.ask("EXPIRE", key, 1000)
        self.line.ask("EXEC")
        self.cluster.advance(1)
        self.assertEqual(sorted(told(subscriber)), sorted(f"{k} expire" for k in KEYS))

    def write_equal_values(self) -> None:
        """Write the same values on both sides of a partition, and heal it."""
        lines = self.line, self.connect(1)
        self.injector.partition(1)
        self.cluster.advance(8)
        for key in KEYS[:10]:
            for line in lines:
                line.ask("SET", key, VALUE.upper(), limit_s=10)
        self.cluster.advance(15)  # The values leave the memtable.
        self.injector.heal()
        self.cluster.advance(10)
        self.assertTrue(any(commit.contested for commit in self.commits))

    def assert_no_conflicts(self) -> None:
        for at in range(2):
            conflicts = self.node(at).conflicts
            self.assertEqual(conflicts.answer(AskLosses()).losses, [])

    def test_equal_concurrent_values(self) -> None:
        """Equal values are no conflict."""
        self.write_equal_values()
        self.assert_no_conflicts()

    def test_equal_values_are_deleted_during_a_scan(self) -> None:
        """While the search for conflicts is busy, it examines what a commit removes."""
        self.write_equal_values()
        self.cluster.advance(10)
        for at in range(2):
            self.node(at).conflicts._queue.append(repeat((), 100_000))
        self.line.ask("DEL", *KEYS)
        self.cluster.advance(0.5)
        self.assert_no_conflicts()
