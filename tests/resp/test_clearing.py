"""Known scripts clear queues that are too long for one step; no others do (R30)."""

from __future__ import annotations

from itertools import count

from tests.selection import slow
from twisted_kvs.commands import keyspace, script_limits
from twisted_kvs.commands.replies import Reply
from twisted_kvs.commands.scripts import clearing
from twisted_kvs.commands.scripts.source import script_hash
from twisted_kvs.core.errors import Overloaded
from twisted_kvs.lua import process
from twisted_kvs.resp import large_scripts

from .redis_case import RedisCase

JOBS = 30
POP = """
    local n = 0
    while true do
      local id = redis.call('lpop', 'q')
      if not id then break end
      redis.call('del', 'job:' .. id, 'result:' .. id)
      n = n + 1
    end
"""
"""As RQ does it."""
READ = """
    local ids = redis.call(ARGV[1] or 'lrange', 'q', 0, -1)
    for _, id in ipairs(ids) do
      redis.call('hget', 'job:' .. id, 'parent')
      redis.call('del', 'job:' .. id, 'logs:' .. id)
    end
"""
TRIM = READ + "redis.call('ltrim', 'q', #ids, -1) "
"""As BullMQ does it."""
SCAN = """
    local cursor = '0'
    repeat
      local found = redis.call('SSCAN', 'tag', cursor, 'COUNT', 5000)
      cursor = found[1]
      for _, id in ipairs(found[2]) do pcall(redis.call, 'DEL', 'job:' .. id) end
      if #found[2] > 0 then redis.call('SREM', 'tag', unpack(found[2])) end
    until cursor == '0'
    redis.call('SUNIONSTORE', 'rest', 'tag')
    redis.call('DEL', 'tag')
    return redis.call('SSCAN', 'rest', '0', 'COUNT', 5000)
"""
"""As Symfony invalidates a tag."""


@slow
class ClearingTests(RedisCase):
    """Three replicas with small limits; the client's node is not the primary."""

    def setUp(self) -> None:
        self.patch(process, "WAIT_S", 60)  # For a busy machine.
        self.patch(keyspace, "STEP_WRITES_MAX", 12)
        self.patch(clearing, "WINDOW", 4)
        self.start(3)
        self.cluster.advance(2)
        self.line, self.other = self.connect(1), self.connect(2)
        self.fill()

    def fill(self) -> None:
        """Queue jobs, each with a hash."""
        for n in range(JOBS):
            self.line.ask("HSET", f"job:{n}", "name", "make")
        self.line.ask("RPUSH", "q", *range(JOBS))

    def know(self, script: str) -> None:
        """Let a script count as that of a tested library."""
        clearing.CLEARING_SCRIPTS.add(name := script_hash(script.encode()))
        self.addCleanup(clearing.CLEARING_SCRIPTS.discard, name)

    def assert_script(self, script: str, reply: str, *args: str, left: int) -> None:
        """Check a part of a known script's reply, and how many keys are left."""
        self.know(script)
        found = self.line.ask("EVAL", script, 0, *args, limit_s=9)
        self.assertIn(reply, str(found), script)
        self.assertEqual(self.other.ask("DBSIZE"), left, script)

    def test_lists(self) -> None:
        """All jobs go, and the reply is that of one run."""
        for script, reply in (
            (POP + "return n", "30"),
            (TRIM, "None"),
            (READ + "assert(redis.call('del', 'none', 'q') == 1) return #ids", "30"),
        ):
            self.assert_script(script, reply, left=0)
            self.fill()

    def test_sorted_sets(self) -> None:
        """A script may spare a job."""
        spare = READ.replace("for _, id", "table.remove(ids, 1) for _, id")
        for script, left in (
            (spare + "redis.call('zrem', 'q', unpack(ids))", 2),
            (READ + "redis.call('del', 'q')", 0),
        ):
            self.line.ask("DEL", "q")
            self.fill()
            self.line.ask("DEL", "q")
            self.line.ask("ZADD", "q", *[n // 2 for n in range(2 * JOBS)])
            self.assert_script(script, "None", "zrange", left=left)

    def test_tags(self) -> None:
        """All entries of a tag go, but only if the script removes them from its set."""
        self.line.ask("SADD", "tag", *range(200))
        self.patch(keyspace, "STEP_WRITES_MAX", 25)
        keeps = SCAN.replace("#found[2] > 0", "false")
        self.assert_script(keeps, "too many keys", left=JOBS + 2)
        self.assert_script(SCAN, "[b'0', []]", left=1)

    def test_workers_and_producers(self) -> None:
        """Between two parts, the jobs in the queue are those that have their keys."""
        self.know(TRIM)
        self.line.send("EVAL", TRIM, 0)
        take = """
            local id = redis.call('rpop', 'q')
            if not id then return end
            redis.call('lpush', 'q', ARGV[1])
            redis.call('hset', 'job:' .. ARGV[1], 'name', 'new')
            return redis.call('del', 'job:' .. id)
        """
        taken = list[object]()
        while found := self.other.ask("EVAL", take, 0, f"new{len(taken)}"):
            taken.append(found)
            self.assertLess(len(taken), 1000)
        self.assertIsNone(found)
        self.assertGreater(len(taken), 2)
        self.assertIsNone(self.line.answer())
        self.assertEqual(self.other.ask("DBSIZE"), 0)

    def test_unknown_scripts(self) -> None:
        """A large one writes nothing, however much it looks like clearing a queue."""
        for script in (
            TRIM,
            POP.replace("true", "n < 20") + "return n",
            TRIM.replace("for _, id", "ids = {unpack(ids, 1, #ids * 0.75)} for _, id"),
        ):
            self.assert_refused(self.line.ask("EVAL", script, 0), "too many keys")
            self.assertEqual(self.other.ask("LLEN", "q"), JOBS)
            self.assertEqual(self.other.ask("DBSIZE"), JOBS + 1)

    def test_a_node_of_the_last_release(self) -> None:
        """The primary does not divide an unknown script even if it is asked to."""
        self.patch(large_scripts, "CLEARING_SCRIPTS", {b"any"})
        self.patch(large_scripts, "script_hash", lambda _: b"any")
        self.patch(script_limits, "ATOMIC_MATCHES_MAX", 0)
        script = "redis.call('keys', 'q')" + POP.replace("true", "n < 5") + "return n"
        self.assertEqual(self.line.ask("EVAL", script, 0), 5)
        self.assertEqual(self.other.ask("LLEN", "q"), JOBS - 5)

    def test_an_unknown_script_on_a_busy_machine(self) -> None:
        """A small script that had no time writes nothing."""
        checks = count()

        def stall(*_: object) -> None:
            if next(checks) == 3:
                raise Overloaded("the machine is too busy")

        self.patch(process.LuaProcess, "_check_time", stall)
        reply = self.line.ask("EVAL", POP.replace("true", "n < 5") + "return n", 0)
        self.assert_refused(reply, "TRYAGAIN")
        self.assertEqual(self.other.ask("LLEN", "q"), JOBS)

    def test_known_ones_stay_atomic(self) -> None:
        """A script writes nothing if it gets no further, or is in a transaction."""
        wrong_end = READ + "redis.call('ltrim', 'q', 0, -#ids - 1)"
        for script in READ, wrong_end, TRIM + "error('late')":
            self.assert_script(script, "too many keys", left=JOBS + 1)
        self.know(TRIM)
        self.line.ask("MULTI")
        self.line.ask("EVAL", TRIM, 0)
        self.assert_refused(self.line.ask("EXEC"), "too many keys")

    def test_an_end_halfway(self) -> None:
        """The error says that jobs are gone."""
        script = TRIM + "if ids[1] == '8' then error('late') end"
        self.assert_script(script, "cleared in part", left=JOBS - 8 + 1)
        self.patch(large_scripts, "PARTS_MAX", 2)
        self.assert_script(TRIM, "parts of a script is 2", left=JOBS - 16 + 1)

    def test_a_busy_machine(self) -> None:
        """A part that had no time is repeated."""
        finish, parts = clearing.Window.finish, count()

        def busy(window: clearing.Window, result: Reply) -> bool:
            if next(parts) % 2:
                raise Overloaded("the machine is too busy")
            return finish(window, result)

        self.patch(clearing.Window, "finish", busy)
        self.assert_script(POP + "return n", "30", left=0)

    def test_missing_keys(self) -> None:
        """Deletes of missing keys do not count as writes, also in a transaction."""
        self.line.ask("MULTI")
        self.line.ask("DEL", *range(100), "q")
        self.assertEqual(self.line.ask("EXEC"), [1])
