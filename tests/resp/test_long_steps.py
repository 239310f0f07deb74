"""Transactions and scripts with thousands of keys run, and keep the one order (R30)."""

from __future__ import annotations

from tests.selection import slow
from twisted_kvs.commands import keyspace, meter, script_limits
from twisted_kvs.commands.keyspace import Keyspace
from twisted_kvs.commands.store_view import Edit
from twisted_kvs.lua import process
from twisted_kvs.simulation.world.redis_client import encode_command

from .redis_case import OneNodeCase, RedisCase

FIND = "return redis.call('keys', ARGV[1])"
TOUCH = "for n = 1, 1100 do redis.call('exists', n) end return 1"


@slow
class SizeTests(OneNodeCase):
    """What one step can do."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(process, "WAIT_S", 60)  # For a busy machine.

    def test_search(self) -> None:
        """A script finds a few keys among thousands; too many get a clear error."""
        for group in range(12):
            self.ask("MSET", *[f"wp:{group}:{n // 2}" for n in range(1000)])
        self.patch(script_limits, "MATCHED_MAX", 100)
        found = sorted(b"wp:%d:499" % group for group in range(12))
        for command in "EVAL", "EVAL_RO":
            self.assertEqual(self.ask(command, FIND, 0, "wp:*:499"), found)
        self.assert_refused(self.ask("EVAL", FIND, 0, "wp:1:*"), "100 that match")
        self.patch(script_limits, "EXAMINED_MAX", 5000)
        self.assert_refused(self.ask("EVAL_RO", FIND, 0, "*:none"), "5000 keys")

    def test_search_with_any_pattern(self) -> None:
        """A script finds what KEYS finds, also among names that are not text."""
        self.ask("MSET", "aä*b", 1, b"a\0\xff[b", 1, "a-b\\", 1)
        for pattern in "*ä\\*b", b"*\0\xff\\[b", "a[xyz-]*", "?-b\\", "*[^long]b", "":
            found = self.ask("EVAL", FIND, 0, pattern)
            self.assertEqual(found, self.ask("KEYS", pattern), pattern)

    def test_deletes_of_listed_keys(self) -> None:
        """Deletes that the Lua process sends together act as if sent one by one."""
        each = "for _, k in ipairs(redis.call('keys', '*')) do %s end "
        clear = each % "assert(redis.call('del', k) == 1)"
        refused = each % "assert(redis.pcall('del', k).err)"
        elsewhere = "redis.call('select', 1) assert(redis.call('del', k) == 0)"
        for script, reply, left in (
            (clear + "return 7", "7", 0),
            (clear + "return redis.call('exists', 'c')", "0", 0),
            (clear + "return redis.call('unlink', 'c')", "0", 0),
            (clear + "return redis.call('incr', 'c')", "1", 1),
            (clear + "error('late')", "late", 0),
            (clear + "while true do end", "nothing was written", 3),
            ("#!lua flags=no-writes\n" + refused, "None", 3),
            (each % elsewhere, "None", 3),
        ):
            self.ask("MSET", "a", 5, "b", 5, "c", 5)
            self.assertIn(reply, str(self.ask("EVAL", script, 0)), script)
            self.assertEqual(self.ask("DBSIZE"), left, script)
        self.patch(keyspace, "STEP_WRITES_MAX", 2)
        self.assert_refused(self.ask("EVAL", clear, 0), "too many keys")
        self.assertEqual(self.ask("EVAL", FIND, 0, "*"), [b"a", b"b", b"c"])

    def test_time_for_keys(self) -> None:
        """A script gets CPU time for each key that it uses."""
        self.start(1, k=1, script_cpu_s=0.02)
        self.patch(meter, "KEY_US", 10_000)
        self.patch(script_limits, "EXTRA_S_MAX", 50)
        script = TOUCH.replace("1100", "5000")
        self.assertEqual(self.connect().ask("EVAL", script, 0), 1)

    def test_work_of_a_transaction(self) -> None:
        """A transaction may go through more members than one command, up to a limit."""
        self.ask("SADD", "k", *range(10_000))

        def transaction(count: int) -> object:
            self.ask("MULTI")
            for _ in range(count):
                self.ask("SINTERCARD", 2, "k", "k")
            return self.ask("EXEC")

        self.assertEqual(transaction(20), [10_000] * 20)
        self.assert_refused(transaction(2000), "100,000 are safe")


@slow
class NoticeTests(RedisCase):
    """Three replicas and a proxy; a long step blocks the primary for 1.5 s."""

    def setUp(self) -> None:
        self.patch(process, "WAIT_S", 60)  # For a busy machine.
        self.start(4)
        self.cluster.advance(2)
        self.lines = [self.connect(at) for at in range(4)]
        for line in self.lines:
            line.ask("SET", "k", "old")
        finish = Keyspace.finish

        def slowly(keyspace: Keyspace) -> dict[str, Edit]:
            if keyspace.meter.us > meter.LONG_US:
                self.cluster.work(self.cluster.processes[0], 1.5)
            return finish(keyspace)

        self.patch(Keyspace, "finish", slowly)

    def test_peers_wait(self) -> None:
        """Clients of other nodes wait for a long transaction, which runs once."""
        writer, *readers = self.lines[1:]
        commands = ["MULTI"], ["DEL", *range(1100)], ["SET", "k", "new"], ["INCR", "n"]
        writer.write(b"".join([encode_command(*one) for one in (*commands, ["EXEC"])]))
        self.cluster.advance(0.2)
        for reader in readers:
            reader.send("GETEX", "k")
        self.cluster.advance(2)
        self.assertEqual(writer.received()[-1], [0, "OK", 1])
        self.assertEqual([reader.received() for reader in readers], [[b"new"]] * 2)

    def test_script_that_only_reads(self) -> None:
        """No command leaves the order during long read-only scripts in a row."""
        for line in self.lines[:2]:
            line.send("EVAL_RO", TOUCH, 0)
        self.cluster.advance(0.2)
        self.lines[2].send("GET", "k")
        self.cluster.advance(1.2)
        self.assertEqual(self.lines[2].received(), [])
        self.cluster.advance(3)
        replies = [line.received() for line in self.lines[:3]]
        self.assertEqual(replies, [[1], [1], [b"old"]])

    def test_slow_before_it_is_long(self) -> None:
        """One notice suffices for a script that takes long to reach its keys."""
        primary = self.cluster.processes[0]
        self.patch(
            script_limits.Scripts, "publish", lambda *_: self.cluster.work(primary, 0.6)
        )
        script = "redis.call('publish', 'slow', 1) " + TOUCH
        self.lines[0].send("EVAL", script, 0)
        self.cluster.advance(5)
        self.assertEqual(self.lines[0].received(), [1])
        self.assertAlmostEqual(primary.clock.worked_s, 2 * 0.6 + 1.5, 1)

    def test_partition_after_the_notice(self) -> None:
        """Clients go on without a primary that stays silent."""
        self.lines[0].send("EVAL", TOUCH, 0)
        self.cluster.advance(0.2)
        self.simulation.injector.partition(0b0001)
        self.assertEqual(self.lines[3].ask("SET", "k", 1, limit_s=4), "OK")

    def test_blocked_client(self) -> None:
        """A waiting worker gets the job of a long script, which is pushed once."""
        self.lines[3].send("BLPOP", "jobs", 0)
        self.cluster.advance(0.1)
        script = "redis.call('rpush', 'jobs', 1) " + TOUCH
        self.assertEqual(self.lines[1].ask("EVAL", script, 0, limit_s=2), 1)
        self.cluster.advance(15)
        self.assertEqual(self.lines[3].received(), [[b"jobs", b"1"]])
        self.assertEqual(self.lines[1].ask("LLEN", "jobs"), 0)

    def test_peer_does_not_answer(self) -> None:
        """A long step runs although a peer misses the notice."""
        self.simulation.injector.partition(0b0100)
        self.assertEqual(self.lines[0].ask("EVAL", TOUCH, 0, limit_s=2), 1)
