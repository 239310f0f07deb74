"""Scripts and FLUSHDB clear many keys (R57, R52, R65)."""

from __future__ import annotations

from collections.abc import Callable

from tests.support.memory_limits import patch_limits
from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.commands import meter
from twisted_kvs.core.replica.operations.step_snapshot import StepSnapshot
from twisted_kvs.requests.write import long_writes
from twisted_kvs.resp.commands import listings
from twisted_kvs.runtime.slices import Slices

FIND = "return redis.call('keys', ARGV[1])"
FLUSH = """
    local page, n = {0}, 0
    repeat
      page = redis.call('scan', tonumber(page[1]), 'match', 'wp:*:posts')
      for _, key in pairs(page[2]) do n = n + redis.call('del', key) end
    until page[1] == '0'
"""
AT_ONCE = "local n = redis.call('unlink', unpack(redis.call('keys', '*:posts'))) "


class ScriptTests(RedisCase):
    """Three replicas with small limits; the client's node is not the primary."""

    def setUp(self) -> None:
        self.patch(meter, "SHORT_US_MAX", 1000)
        self.patch(long_writes, "APPLIED_MAX", 20)
        self.patch(listings, "LISTED_MAX", 7)
        self.start(3, script_cpu_s=0.25)
        self.cluster.advance(2)
        self.line, self.other = self.connect(1), self.connect(2)
        for line in self.line, self.other:
            line.ask("SELECT", 3)
        self.line.ask("SET", "wp:1:terms", 1)
        self.fill()

    def fill(self) -> None:
        """Write the 30 keys that the scripts match."""
        for site in range(30):
            self.line.ask("SET", f"wp:{site}:posts", "old")

    def test_scripts(self) -> None:
        """A script sees its own deletes, and keeps them after an error, as in Redis."""
        for script, reply, left in (
            (FLUSH + "return n", "30", 1),
            (AT_ONCE + "return {n, redis.call('keys', '*')}", "[b'wp:1:terms']", 1),
            (FLUSH + "return {redis.call('del', 'wp:1:posts')}", "[0]", 1),
            (FLUSH + "error('late')", "late", 1),
            (FLUSH + "while true do end", "nothing was written", 31),
            ("#!lua flags=no-writes" + FLUSH, "read-only", 31),
            (FLUSH + "return redis.call('incrby', 'n', n)", "30", 2),
        ):
            self.fill()
            self.assertIn(reply, str(self.line.ask("EVAL", script, 0)), script)
            self.assertEqual(self.other.ask("DBSIZE"), left, script)

    def test_pipeline(self) -> None:
        """A long script keeps its place in a pipeline."""
        name = self.line.ask("SCRIPT", "LOAD", FLUSH + "return n")
        assert isinstance(name, bytes)
        self.line.send("SET", "wp:new:posts", 1)
        self.line.send("EVALSHA", name, 0)
        self.line.send("GET", "wp:9:posts")
        self.cluster.advance(3)
        self.assertEqual(self.line.received(), ["OK", 31, None])

    def test_any_pattern(self) -> None:
        """A script finds what KEYS finds, also among names that are not text."""
        self.line.ask("MSET", "aä*b", 1, b"a\0\xff[b", 1, "a-b\\", 1)
        for pattern in "*ä\\*b", b"*\0\xff\\[b", "a[xyz-]*", "?-b\\", "*[^long]?", "":
            for command in "EVAL", "EVAL_RO":
                found = self.line.ask(command, FIND, 0, pattern)
                self.assertEqual(found, self.line.ask("KEYS", pattern), pattern)


def fill(ask: Callable[..., object], count: int, prefix: str = "k") -> None:
    """Write some strings of 100 bytes."""
    for start in range(0, count, 250):
        keys = range(start, min(start + 250, count))
        ask("MSET", *[word for n in keys for word in (f"{prefix}{n}", "x" * 100)])


class FlushTests(OneNodeCase):
    """FLUSHDB has the results that it has in Redis."""

    def exec(self, *commands: str) -> object:
        self.ask("MULTI")
        for command in commands:
            self.assertEqual(self.ask(*command.split()), "QUEUED")
        return self.ask("EXEC")

    def test_one_write_for_each_range(self) -> None:
        fill(self.ask, 300)
        replica = self.node(0).replica
        before = sum(replica.applied_vv.values())
        self.assert_replies(("FLUSHDB", "OK"), ("DBSIZE", 0), ("KEYS *", []))
        self.assertEqual(sum(replica.applied_vv.values()) - before, 2)

    def test_all_types_in_one_database(self) -> None:
        commands = "SET s 1", "INCR n", "HSET h f v", "RPUSH l a", "XADD x * f v"
        for database in 0, 3:
            self.ask("SELECT", database)
            self.ask("SET", b"\xff", 1)
            for command in commands:
                self.ask(*command.split())
        self.assert_replies(("FLUSHDB", "OK"), ("KEYS *", []), ("INCR n", 1))
        self.assert_replies(("SELECT 0", "OK"), ("DBSIZE", 6), ("FLUSHALL", "OK"))
        self.assert_replies(("DBSIZE", 0), ("SELECT 3", "OK"), ("DBSIZE", 0))

    def test_transaction_sees_its_flush(self) -> None:
        self.assert_replies(("MSET a 1 n 5", "OK"), ("HSET h f v", 1))
        replies = self.exec(
            *("SET b 1", "FLUSHDB", "MGET a b", "INCR n", "HSET h g v", "SETNX a 2"),
            *("KEYS *", "DBSIZE"),
        )
        keys = [b"a", b"h", b"n"]
        self.assertEqual(replies, ["OK", "OK", [None, None], 1, 1, 1, keys, 3])
        for _ in range(2):
            self.assert_replies(("MGET a b n", [b"2", None, b"1"]), ("HKEYS h", [b"g"]))
            self.cluster.advance(10)

    def test_failed_transaction_flushes_nothing(self) -> None:
        self.assert_replies(("SET a 1", "OK"), ("WATCH a", "OK"), ("SET a 2", "OK"))
        self.assertIsNone(self.exec("FLUSHALL"))
        self.assert_replies(("GET a", b"2"))

    def test_watch_notices_only_keys_that_existed(self) -> None:
        other = self.connect().ask
        for before, between, replies in (
            ("SET k 1", "PING", None),
            ("DEL k", "PING", ["PONG"]),
            ("DEL k", "SET k 1", None),
        ):
            for pause_s in 0, 10:
                self.ask(*before.split())
                self.ask("WATCH", "k")
                other(*between.split())
                other("FLUSHDB")
                self.cluster.advance(pause_s)
                self.assertEqual(self.exec("PING"), replies, (before, between, pause_s))

    def test_store_ends_empty(self) -> None:
        fill(self.ask, 100)
        self.assert_replies(("SADD s a", 1), ("FLUSHALL", "OK"))
        self.cluster.advance(15)
        self.assertEqual(self.node(0).storage.count(), 0)


class LimitTests(RedisCase):
    """A flush meets the cap, and the limit for memory."""

    def test_writes_fit_at_once_at_the_cap(self) -> None:
        self.start(1, k=1, data_bytes_max=50_000, compact_versions=5)
        ask = self.connect().ask
        fill(ask, 500)
        self.assert_refused(ask("SET", "new", 1), "maxmemory")
        self.assertEqual([ask("FLUSHDB"), ask("SET", "new", 1)], ["OK", "OK"])

    def test_flush_of_another_database_makes_no_room(self) -> None:
        self.start(1, k=1, data_bytes_max=50_000)
        ask = self.connect().ask
        fill(ask, 500)
        self.assertEqual([ask("SELECT", 1), ask("FLUSHDB")], ["OK", "OK"])
        self.assert_refused(ask("SET", "new", 1), "maxmemory")

    def test_no_new_key_is_evicted_for_flushed_ones(self) -> None:
        policy = {"eviction_policy": "allkeys-lru", "compact_versions": 5}
        self.start(1, k=1, data_bytes_max=50_000, **policy)
        ask = self.connect().ask
        fill(ask, 450)
        ask("FLUSHDB")
        fill(ask, 200, "a")
        self.cluster.advance(5)
        self.assertEqual(ask("DBSIZE"), 200)

    def test_long_step_of_another_database_goes_on(self) -> None:
        self.patch(meter, "SHORT_US_MAX", 100)
        self.start(1, k=1)
        reader, ask = self.connect(), self.connect().ask
        fill(reader.ask, 500)
        restarts = list[None]()
        restart = StepSnapshot.restart
        self.patch(StepSnapshot, "restart", lambda one: restarts.append(restart(one)))
        self.patch(Slices, "pause", lambda step, us: step.end_slice(0.001))
        reader.send("EVAL", "return #redis.call('keys', '*7')", 0)
        ask("SELECT", 1)
        while not restarts:
            self.cluster.advance(0.001)
        begun = len(restarts)
        for _ in range(5):
            ask("FLUSHDB")
        self.assertEqual((reader.answer(), len(restarts)), (50, begun))

    def test_more_collections_than_fit_into_memory(self) -> None:
        self.patch(meter, "SHORT_US_MAX", 1000)
        patch_limits(self, step_bytes=20_000)
        self.start(1, k=1)
        ask = self.connect().ask
        for n in range(100):
            ask("HSET", f"h{n}", "f", "v")
        self.assertEqual([ask("FLUSHDB"), ask("DBSIZE")], ["OK", 0])


class MajorityTests(RedisCase):
    """A flush at the minority removes no majority key."""

    def cut_off(self, **tuned: object) -> None:
        """Start three nodes, and cut the last one off."""
        self.start(3, 3, **tuned)
        self.cluster.advance(2)
        self.majority, self.minority = self.connect(0).ask, self.connect(2).ask
        fill(self.majority, 300)
        self.cluster.advance(1)
        self.simulation.injector.partition(0b100)
        self.cluster.advance(8)

    def assert_only_one_stays(self, key: str) -> None:
        """Write a key at the majority, flush at the minority, and heal."""
        self.assertEqual(self.majority("SET", key, 1), "OK")
        self.cluster.advance(1)
        replica = self.node(2).replica
        before = sum(replica.applied_vv.values())
        self.assertEqual(self.minority("FLUSHDB"), "OK")
        self.assertEqual(sum(replica.applied_vv.values()) - before, 2)
        self.simulation.injector.heal()
        self.cluster.advance(20)
        self.assertEqual(self.majority("KEYS", "*"), [key.encode()])

    def test_pattern_without_a_prefix(self) -> None:
        self.cut_off(majority_keys=("*:lock",))
        self.assert_only_one_stays("a:lock")

    def test_prefix_that_only_the_majority_has_found(self) -> None:
        self.cut_off()
        self.majority("EVAL", "", 3, "pay:stream", "pay:runs:1", "pay:known:1")
        self.cluster.advance(3)
        self.assert_only_one_stays("pay:known:1")
