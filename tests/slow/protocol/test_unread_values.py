"""What needs a long value still finds it, although lookups leave it unread (R64)."""

from __future__ import annotations

import json
from collections.abc import Callable
from itertools import repeat

from tests.support.protocol.loads import KEYS as COUNT
from tests.support.protocol.loads import STORED, VALUE, LoadsCase, Words
from tests.support.resp.notifications import PATTERN, told
from twisted_kvs.core.memory_limits import PLENTY
from twisted_kvs.core.messages.losses import AskLosses
from twisted_kvs.core.replica.operations.step_snapshot import StepSnapshot
from twisted_kvs.core.replica.records import event_records
from twisted_kvs.core.values import merges
from twisted_kvs.requests.write import long_batches, long_writes

KEYS = [f"file:{number}" for number in range(COUNT)]


class StoredCase(LoadsCase):
    """Two replicas have long strings on their disks, and none in memory."""

    def setUp(self) -> None:
        self.begin()
        self.disk = self.cluster.disks[self.names[0]]
        self.store("string", KEYS)

    def begin_to_delete(self) -> None:
        """Delete all keys, in a commit that stays under way."""
        self.disk.is_stalled = True
        self.line.send("DEL", *KEYS)
        self.cluster.advance(0.05)
        self.assertIsNotNone(self.disk.open_commit)


class ReadTests(StoredCase):
    """Values are read while a commit removes them."""

    def test_length_of_a_text(self) -> None:
        """Its escapes make the stored value longer than the text."""
        self.assertEqual(self.line.ask("STRLEN", KEYS[0]), len(VALUE))
        self.line.ask("SET", "binary", b"\xff" * 20_000)
        self.cluster.advance(6)
        self.assertEqual(self.line.ask("STRLEN", "binary"), 20_000)
        self.assert_unread()

    def test_read_before_the_commit(self) -> None:
        """A read shows the old value until the commit is published."""
        reader = self.connect(0)
        self.begin_to_delete()
        if self.disk._thread.held is None:
            assert self.disk.open_commit is not None
            self.disk._write(self.disk.open_commit)
        reader.ask("READONLY")
        self.assertEqual(reader.ask("GET", KEYS[-1]), VALUE.encode())

    def test_long_read(self) -> None:
        """The store holds the values of a snapshot, and erases them after its end."""
        self.begin_to_delete()
        snapshot = StepSnapshot(
            self.node(0).replica, locks=False, former_bytes_max=PLENTY.former_bytes
        )
        self.disk.is_stalled = False
        self.cluster.advance(15)
        self.assertEqual((self.unerased_count(), self.loads[0].total), (COUNT, 0))
        for key in KEYS:
            (outline,) = snapshot.siblings(key)
            self.assertEqual(snapshot.load(outline).value, json.dumps(VALUE).encode())
        snapshot.release()
        self.cluster.advance(15)
        self.assertEqual(self.unerased_count(), 0)

    def unerased_count(self) -> object:
        return self.disk._reader.execute("SELECT count(*) FROM replaced").get

    def test_long_read_of_a_logged_value(self) -> None:
        """The value has no row yet that the store could hold."""
        self.line.ask("SET", "new", VALUE)
        replica = self.node(0).replica
        snapshot = StepSnapshot(replica, locks=False, former_bytes_max=10**6)
        replica.antichains.snapshots.append(snapshot)
        (outline,) = snapshot.siblings("new")
        self.assertIsNone(self.disk._rows.place_of(outline))
        self.line.ask("DEL", "new")
        self.cluster.advance(15)
        self.assertEqual(snapshot.load(outline).value, json.dumps(VALUE).encode())

    def test_full_disk(self) -> None:
        """The values are whole after a rollback."""
        self.cluster.kill(self.names[1])
        self.cluster.advance(5)
        self.disk.full = True
        self.assert_refused(self.line.ask("DEL", *KEYS, limit_s=10), "MISCONF")
        self.assertEqual(self.line.ask("MGET", *KEYS), [VALUE.encode()] * COUNT)

    def test_concurrent_delete(self) -> None:
        """A later value stays beside the tombstone, and is read whole."""
        other = self.connect(1)
        self.cut_off(1)
        self.line.ask("DEL", *KEYS, limit_s=10)
        for key in KEYS:
            other.ask("SET", key, VALUE.upper(), limit_s=10)
        self.cluster.network.heal()
        self.cluster.advance(10)
        for line in self.connect(0), self.connect(1):
            line.ask("READONLY")
            self.assertEqual(line.ask("MGET", *KEYS), [VALUE.upper().encode()] * COUNT)


class ListingTests(StoredCase):
    """Scans read the same outlines as lookups."""

    def test_values_that_only_the_log_has(self) -> None:
        """An export took such a hash, or the head of such a list, for a string."""
        self.line.ask("HSET", "hash", "field", VALUE)
        [(_, (listed,))] = self.disk.listed("hash")
        self.assertIsNone(self.disk._rows.place_of(listed))
        self.assertTrue(merges(listed.value))


class HistoryTests(LoadsCase):
    """Hashes whose history is most of their size."""

    def overwrite(self, fill: Callable[[str], Words]) -> None:
        self.begin()
        keys = [f"hash:{number}" for number in range(300)]
        self.run_each(self.line, [fill(key) for key in keys])
        self.cluster.advance(6)
        self.assertGreater(
            self.node(0).replica.antichains.durable(keys[0])[0].length, 8192
        )
        self.run_each(self.line, [("SET", key, "new") for key in keys])
        self.assertEqual(self.line.ask("MGET", *keys, limit_s=30), [b"new"] * len(keys))

    def test_fields_with_ttls(self) -> None:
        pairs = [word for at in range(120) for word in (f"session:{at:020}", "v")]
        self.overwrite(lambda key: ("HSETEX", key, "EX", 9999, "FIELDS", 120, *pairs))

    def test_counters(self) -> None:
        """The remains of these hashes are as large as their values."""
        script = (
            "for at = 1, 120 do redis.call('HINCRBY', KEYS[1], ARGV[1] .. at, 1) end"
        )
        self.overwrite(
            lambda key: ("EVAL", script, 1, key, "page:/a/rather/long/path/of/a/page/")
        )


class RenewalTests(StoredCase):
    """A new TTL is a new version with the whole value."""

    def renew_all(self) -> None:
        replies = self.transact([("EXPIRE", key, 1000) for key in KEYS])
        self.assertEqual(replies, [1] * COUNT)
        self.cluster.advance(3)

    def test_events(self) -> None:
        """One commit renews all keys, and sends no event "set"."""
        for module in long_writes, long_batches:
            self.patch(module, "LARGE_BYTES", 2 * COUNT * STORED)
        subscriber = self.connect(0)
        subscriber.ask("PSUBSCRIBE", PATTERN)
        self.cluster.advance(1)
        self.renew_all()
        self.assertEqual(sorted(told(subscriber)), sorted(f"{k} expire" for k in KEYS))

    def test_derived_events(self) -> None:
        """The same without an event record, so that the versions are compared."""
        self.patch(event_records, "RECORDS_BYTES_MAX", 0)
        self.test_events()

    def test_transaction_of_renewals(self) -> None:
        """It loads each value only when it writes it."""
        self.renew_all()
        self.assert_bounded()
        for line in self.line, self.connect(1):
            line.ask("READONLY")
            self.assertApproximates(line.ask("TTL", KEYS[-1]), 995, 5)
            self.assertEqual(line.ask("MGET", *KEYS), [VALUE.encode()] * COUNT)

    def test_renewal_is_read_in_its_transaction(self) -> None:
        renewals = [("EXPIRE", key, 1000) for key in KEYS]
        replies = self.transact(
            [*renewals, ("APPEND", KEYS[-1], "!"), ("GET", KEYS[-2])]
        )
        self.assertEqual(replies[COUNT:], [len(VALUE) + 1, VALUE.encode()])
        self.assertEqual(self.line.ask("GET", KEYS[-1]), VALUE.encode() + b"!")
        self.assertApproximates(self.line.ask("TTL", KEYS[-1]), 995, 5)

    def test_member_returns_to_freed_values(self) -> None:
        """A freed value has the timestamp of its original, yet is no new TTL (R46)."""
        for key in KEYS:
            self.line.ask("SET", key, VALUE, "EX", 30)
        self.cluster.advance(15)
        self.cluster.kill(self.names[1])
        self.line.ask("SET", "other", "1", limit_s=10)
        self.cluster.advance(60)
        self.assertTrue(self.node(0).replica.antichains.durable(KEYS[0])[0].is_freed)
        self.cluster.start([self.names[1]], view=self.names)
        self.cluster.advance(15)
        self.assertTrue(self.cluster.converged())
        self.assertEqual(self.node(1).replica.antichains.values.loaded_bytes, 0)


class ComparisonTests(StoredCase):
    """Equal values are found equal, although an ``Unread`` equals only itself."""

    def write_equal_values(self) -> None:
        """Write the same values on both sides of a partition, and heal it."""
        lines = self.line, self.connect(1)
        self.cut_off(1)
        for key in KEYS[:10]:
            for line in lines:
                line.ask("SET", key, VALUE.upper(), limit_s=10)
        self.cluster.advance(15)  # The values leave the memtable.
        self.cluster.network.heal()
        self.cluster.advance(10)
        self.assertEqual(len(self.node(0).replica.antichains.durable(KEYS[0])), 2)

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
