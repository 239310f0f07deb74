"""Scripts and FLUSHDB clear more keys than one step can write (R30)."""

from __future__ import annotations

from tests.selection import slow
from twisted_kvs.commands import keyspace, script_limits
from twisted_kvs.lua import process
from twisted_kvs.resp import flushes, large_scripts
from twisted_kvs.resp.commands import listings

from .redis_case import RedisCase

FLUSH = """
    local page, n = {0}, 0
    repeat
      page = redis.call('scan', tonumber(page[1]), 'match', 'wp:*:posts')
      for _, key in pairs(page[2]) do n = n + redis.call('del', key) end
    until page[1] == '0'
"""
AT_ONCE = "local n = redis.call('unlink', unpack(redis.call('keys', '*:posts'))) "


@slow
class LargeScriptTests(RedisCase):
    """Three replicas with small limits; the client's node is not the primary."""

    def setUp(self) -> None:
        self.patch(process, "WAIT_S", 60)  # For a busy machine.
        self.patch(script_limits, "ATOMIC_MATCHES_MAX", 10)
        self.patch(keyspace, "STEP_WRITES_MAX", 20)
        self.patch(listings, "LISTED_MAX", 7)
        self.patch(flushes, "WRITES_MAX", 4)
        self.start(3)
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

    def assert_script(self, script: str, reply: str, *, left: int) -> None:
        """Check a part of a script's reply, and how many keys another node shows."""
        self.assertIn(reply, str(self.line.ask("EVAL", script, 0, limit_s=9)), script)
        self.assertEqual(self.other.ask("DBSIZE"), left, script)

    def test_flush(self) -> None:
        """A script in parts sees its own deletes, and keeps them after an error."""
        for script, reply in (
            (FLUSH + "return n", "30"),
            (AT_ONCE + "return {n, redis.call('keys', '*')}", "[30, [b'wp:1:terms']]"),
            (FLUSH + "return {redis.call('del', 'wp:1:posts')}", "[0]"),
            (FLUSH + "error('late')", "late"),
        ):
            self.fill()
            self.assert_script(script, reply, left=1)

    def test_pipeline(self) -> None:
        """EVALSHA runs in parts, too, and keeps its place in a pipeline."""
        name = self.line.ask("SCRIPT", "LOAD", FLUSH + "return n")
        assert isinstance(name, bytes)
        self.line.send("SET", "wp:new:posts", 1)
        self.line.send("EVALSHA", name, 0)
        self.line.send("GET", "wp:9:posts")
        self.cluster.advance(3)
        self.assertEqual(self.line.received(), ["OK", 31, None])

    def test_few_among_many(self) -> None:
        """A flush works if more keys begin like its pattern than one step examines."""
        self.patch(keyspace, "STEP_WRITES_MAX", 500)
        self.patch(script_limits, "EXAMINED_MAX", 510)
        self.line.ask("MSET", *[f"wp:{n // 2}" for n in range(1000)])
        self.assert_script(FLUSH.replace("posts", "terms") + "return n", "1", left=530)

    def test_others_stay_atomic(self) -> None:
        """A script that does more than flush runs once, as one step or not at all."""
        for script in (
            FLUSH + "redis.call('incr', 'n')",
            FLUSH + "redis.call('del', 'wp:1:terms')",
            "redis.call('get', 'n')" + FLUSH,
            "redis.call('del', unpack(redis.call('scan', 0)[2]))",
        ):
            self.assert_script(script, "too many keys", left=31)
        self.assert_script("#!lua flags=no-writes" + FLUSH, "read-only", left=31)
        count = "return redis.call('incrby', 'n', #redis.call('keys', '*'))"
        self.assert_script(count, "31", left=32)
        self.line.ask("MULTI")
        self.line.ask("EVAL", FLUSH, 0)
        self.assert_refused(self.line.ask("EXEC"), "too many keys")

    def test_limits(self) -> None:
        """A script in parts that exceeds a limit deletes nothing."""
        self.patch(large_scripts, "PAGES_MAX", 20)
        self.assert_script(FLUSH + "while true do end", "CPU time", left=31)
        self.assert_script(f"while true do {FLUSH} end", "20 pages", left=31)
        self.patch(large_scripts, "FOUND_MAX", 29)
        self.assert_script(FLUSH, "29 matching keys", left=31)

    def test_client_gives_up(self) -> None:
        """A flush ends without its client, and spares what the client writes next."""
        self.assert_spares("has_left", lambda: True, ("EVAL", FLUSH, "0"), ("FLUSHDB",))

    def test_short_timeout(self) -> None:
        """A flush also spares newer values if its client leaves within a second."""
        self.assert_spares("input_ended", True, ("FLUSHDB",))

    def assert_spares(
        self, sign: str, value: object, *commands: tuple[str, ...]
    ) -> None:
        """Set an attribute of the flushing client, by which it seems to have left."""
        [client] = self.port_of(1).shared.clients.values()
        for command in commands:
            self.fill()
            self.line.send(*command)
            while self.other.ask("EXISTS", "wp:0:posts"):
                pass
            leaving = self.patch(client, sign, value)
            self.assertEqual(self.other.ask("GETSET", "wp:9:posts", "new"), b"old")
            self.cluster.advance(3)
            self.assertEqual(self.other.ask("KEYS", "*:posts"), [b"wp:9:posts"])
            leaving.restore()
            self.line.received()
