"""Scripts and FLUSHDB clear many keys (R57, R52)."""

from __future__ import annotations

from tests.selection import slow
from twisted_kvs.commands import meter
from twisted_kvs.requests.write import long_writes
from twisted_kvs.resp.commands import listings

from .redis_case import RedisCase

FIND = "return redis.call('keys', ARGV[1])"
FLUSH = """
    local page, n = {0}, 0
    repeat
      page = redis.call('scan', tonumber(page[1]), 'match', 'wp:*:posts')
      for _, key in pairs(page[2]) do n = n + redis.call('del', key) end
    until page[1] == '0'
"""
AT_ONCE = "local n = redis.call('unlink', unpack(redis.call('keys', '*:posts'))) "


@slow
class FlushTests(RedisCase):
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
