"""Lone reads, open values and steps that run together change nothing but the cost."""

from __future__ import annotations

import random
import tracemalloc
from functools import partial
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.eviction.capped import VALUE, CappedCase
from tests.support.memory_limits import patch_limits
from tests.support.requests.tracing import traced
from tests.support.resp.early_case import EarlyCase
from tests.support.resp.pages_case import (
    TINY,
    WHOLE,
    PagesCase,
    comparable,
    draw_command,
)
from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.commands import meter
from twisted_kvs.commands.node_state import open_values
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import decode_header, encode_token
from twisted_kvs.core.crdt.contents import Content, ValueKind, pack_content
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.requests import door
from twisted_kvs.requests.store_reads.query_reads import QueryReads
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)

FIELDS = [word for n in range(20) for word in (f"f{n}", n)]
SECRET = b"s" * 32


def piped(case: RedisCase, line: SimulatedRedisClient, pipeline: str) -> list[Any]:
    """Send commands after a first step, which runs alone; return their replies."""
    commands = ["DEL first", *pipeline.split(";")]
    line.write(b"".join([encode_command(*one.split()) for one in commands]))
    case.cluster.advance(0.5)
    return line.received()[1:]


class MemoryTests(SynchronousTestCase):
    """The cache by itself."""

    def test_limit(self) -> None:
        """The cache's real memory stays below the limit, whatever the values' shape."""
        self.patch(open_values, "BYTES_MAX", limit := 2**20)
        self.addCleanup(tracemalloc.stop)
        for count, size, values in (1, 2, 4000), (128, 2, 200), (4, 2000, 200):
            tracemalloc.start()
            opened = open_values.OpenValues()
            for n in range(values):
                items = {b"%d.%d" % (n, at): b"v" * size for at in range(count)}
                value = pack_content(Content(ValueKind.HASH, items))
                self.assertEqual(opened.items(value), items)
            peak = tracemalloc.get_traced_memory()[1]
            tracemalloc.stop()
            # The value at hand comes on top.
            self.assertTrue(limit / 2 < peak < limit + 50_000, (count, peak))

    def test_damaged(self) -> None:
        """A damaged page does not read as an empty one."""
        self.assertRaises(ValueDamaged, open_values.OpenValues().items, DAMAGED)


class LoneReadTests(PagesCase):
    """One read at a time, at the primary."""

    def test_follows_the_key(self) -> None:
        """A repeated read decodes nothing, yet shows each change and the expiry."""
        for size in TINY, WHOLE:
            self.begin(size)
            self.ask("HSET", "h", *FIELDS)
            self.assertEqual(self.ask("HGET", "h", "f1"), b"1")
            with traced() as calls:
                self.assertEqual(self.ask("HGET", "h", "f1"), b"1")
            self.assertEqual({"plan", "unpack_content"} & {*calls}, set())
            self.assert_refused(self.ask("SISMEMBER", "h", "f1"), "WRONGTYPE")
            self.ask("HSET", "h", "f1", "new")
            self.ask("EXPIRE", "h", 1)
            self.assertEqual(self.ask("HGET", "h", "f1"), b"new")
            self.cluster.advance(1.01)
            self.assertIsNone(self.ask("HGET", "h", "f1"))

    def test_after_a_partition(self) -> None:
        """A page with siblings shows their join."""
        self.begin(nodes=2)
        self.ask("HSET", "h", *FIELDS)
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.cluster.advance(5)
        for line in (lines := [self.line, self.connect(1)]):
            line.ask("HINCRBY", "h", "f1", 10)
            self.assertEqual(line.ask("HGET", "h", "f1"), b"11")
        self.cluster.network.heal()
        self.cluster.advance(5)
        self.assertEqual([one.ask("HGET", "h", "f1") for one in lines], [b"21"] * 2)

    def test_long(self) -> None:
        """A read that is too long for a turn is tried twice, and then runs long."""
        self.begin()
        self.ask("HSET", "h", *FIELDS)
        self.patch(meter, "SHORT_US_MAX", 200)
        with traced() as calls:
            self.assertEqual(len(self.ask("HKEYS", "h")), 20)
        self.assertEqual(calls.count("LocalQueries.query"), 1)
        self.assertIn("LocalQueries.query_long", calls)

    def test_recorded(self) -> None:
        """MONITOR shows the read, and it counts as a use of its key; TYPE does not."""
        self.start(1, 1, data_bytes_max=10**6, eviction_policy="allkeys-lru")
        self.line, monitor = self.connect(), self.connect()
        self.ask("HSET", "h", "f", "v")
        self.cluster.advance(20)
        self.ask("TYPE", "h")
        self.assertGreater(self.ask("OBJECT", "IDLETIME", "h"), 15)
        monitor.ask("MONITOR")
        self.ask("HGET", "h", "f")
        self.assertIn('"HGET" "h" "f"', monitor.answer())
        self.assertLess(self.ask("OBJECT", "IDLETIME", "h"), 5)


class HyperLogLogTests(PagesCase):
    """The cache keeps decoded HyperLogLogs."""

    def test_decoded_once(self) -> None:
        self.begin()
        self.ask("PFADD", "k", "a")
        with traced() as calls:
            replies = piped(self, self.line, "PFCOUNT k; PFADD k b;" * 2 + "PFCOUNT k")
        self.assertEqual(replies, [1, 1, 2, 0, 2])
        self.assertEqual(calls.count("decode"), 1)

    def test_a_copy_keeps_its_estimate(self) -> None:
        self.begin()
        pipeline = "PFADD k a; PFCOUNT k; COPY k c; PFADD k b; PFCOUNT c; PFCOUNT k"
        self.assertEqual(piped(self, self.line, pipeline), [1, 1, 1, 1, 1, 2])


class EarlyTests(EarlyCase):
    """With early answers."""

    def test_uncommitted(self) -> None:
        """A lone read shows a write that was answered before its commit."""
        self.begin()
        self.write_early(1, "HSET h f new")
        with traced() as calls:
            self.assertEqual(self.lines[0].ask("HGET", "h", "f"), b"new")
        self.assertNotIn("plan", calls)


class TogetherTests(PagesCase):
    """The simple steps of one request."""

    def test_opened_once(self) -> None:
        """A pipeline opens each of its values once."""
        self.begin()
        with traced() as calls:
            replies = piped(self, self.line, "HINCRBY h f 1; SADD s a;" * 3 + "HLEN h")
        self.assertEqual(replies, [1, 1, 2, 0, 3, 0, 1])
        self.assertEqual(calls.count("CrdtEditor.resume"), 2)

    def test_failure(self) -> None:
        """A step that fails leaves no trace, and the others count once."""
        self.start(1, 1, page_size=TINY, value_bytes_max=100)
        self.line = self.connect()
        self.ask("HSET", "h", *FIELDS)
        self.assertEqual(self.ask("HLEN", "h"), 20)
        pipeline = f"INCR n; HLEN h; HDEL h f1; HLEN h; HSET h a 1 b {VALUE}; HLEN h"
        replies = piped(self, self.line, pipeline)
        self.assert_refused(replies.pop(4), "the limit is 100")
        self.assertEqual(replies, [1, 20, 1, 19, 19])

    def test_progress(self) -> None:
        """Later steps that spoil a summary and then fail do not hold up the first."""
        self.start(1, 1, page_size=TINY, value_bytes_max=100)
        self.line = self.connect()
        adding = "ZADD", "z", *FIELDS[::-1]
        self.ask(*adding)
        self.assertEqual(self.ask("ZRANK", "z", "f0"), 0)
        commands = ("ZPOPMIN", "z"), adding, ("SADD", "s", VALUE)
        self.line.write(b"".join([encode_command(*one) for one in commands]))
        self.cluster.advance(2)
        self.assertEqual(self.line.received()[:2], [[b"f0", b"0"], 1])

    def test_failed_script(self) -> None:
        """The next step does not count what a failed script has removed."""
        self.start(1, 1, page_size=TINY, value_bytes_max=500)
        self.line = self.connect()
        self.ask("HSET", "h", *FIELDS)
        self.assertEqual(self.ask("HLEN", "h"), 20)
        calls = "'HDEL','h','f1'", "'HLEN','h'", "'HSET','h','a',ARGV[1]"
        script = "".join([f"redis.call({one})" for one in calls])
        failed, count = piped(self, self.line, f"EVAL {script} 0 {VALUE}; HLEN h")
        self.assert_refused(failed, "the limit is 500")
        self.assertEqual(count, 20)

    def test_blocked_client(self) -> None:
        """A blocked client is served between two steps."""
        self.begin()
        (blocked := self.connect()).send("BLPOP", "q", 0)
        self.cluster.advance(0.1)
        replies = piped(self, self.line, "LPUSH q a; LPUSH q b; LPUSH q c")
        self.assertEqual(replies, [1, 1, 2])
        self.assertEqual(blocked.received(), [[b"q", b"a"]])

    def test_tokens(self) -> None:
        """Each client has the rights of its own token, also in a shared request."""
        self.options = {"decode": partial(decode_header, secrets=[SECRET])}
        self.begin()
        lines = [self.connect() for _ in range(4)]
        both = frozenset({"read", "write"})
        for line, rights in zip(lines, [both] * 3 + [both - {"read"}], strict=True):
            line.ask("AUTH", encode_token(AccessToken("a", rights, "n", 2**33), SECRET))
            line.ask("SET", "n", 0)
        self.assert_refused(lines[0].ask("HGET", "other", "f"), "NOPERM")
        for line in lines:
            line.send("INCR", "n")
        self.assert_refused(lines[3].answer(), "NOPERM")

    def test_random_pipelines(self) -> None:
        """The replies are those of a node without shortcuts."""
        rng, found = random.Random(1), []
        failing = ["HSET", "h1", "f", VALUE]
        commands = [
            failing if rng.random() < 0.1 else draw_command(rng) for _ in range(600)
        ]
        for has_shortcuts in True, False:
            self.patch(door, "SHORTCUTS", has_shortcuts)
            self.start(1, 1, page_size=TINY, value_bytes_max=500)
            line, replies = self.connect(), list[object]()
            line.write(b"".join([encode_command(*one) for one in commands]))
            while len(replies := replies + line.received()) < len(commands):
                self.cluster.advance(0.1)
            found.append([*map(comparable, commands, replies)])
        self.assertEqual(*found)


class CapTests(CappedCase):
    """A node that refuses more data."""

    def test_each_step(self) -> None:
        """A step may not add data just because the next one removes more."""
        self.start_capped("noeviction")
        self.ask("HSET", "h", "a", VALUE, "b", 2)
        self.fill("k", 98)
        self.ask("SET", "last", VALUE * 5)
        added, removed, _ = piped(self, self.connect(), "HSET h c 3; HDEL h a; HLEN h")
        self.assert_refused(added, "OOM")
        self.assertEqual(removed, 1)


class SharedReadTests(OneNodeCase):
    """The reads of a pipeline run in one keyspace."""

    def read(self, commands: str) -> list[object]:
        """Return the replies to a pipeline."""
        self.line.write(commands.replace(";", "\r\n").encode())
        self.cluster.advance(0.5)
        return self.line.received()

    def test_long_value_is_not_loaded_for_each_read(self) -> None:
        self.ask("SETBIT", "bits", 800_000, 1)
        values, loads = self.node(0).replica.antichains.values, list[object]()

        def load(_: QueryReads, outline: Any) -> object:
            loads.append(outline)
            return values.load(outline)

        self.patch(QueryReads, "load", load)
        self.assertEqual(self.read("GETBIT bits 800000;" * 20), [1] * 20)
        self.assertEqual(len(loads), 2)

    def test_exists(self) -> None:
        self.ask("HSET", "h", "f", "v")
        self.ask("SET", "s", "v")
        replies = self.read("EXISTS h;EXISTS none;EXISTS s h none s;TYPE h;" * 3)
        self.assertEqual(replies, [1, 0, 3, "hash"] * 3)

    def test_failure_concerns_only_its_read(self) -> None:
        patch_limits(self, reply_bytes=2000)
        self.ask("HSET", "h", "f", "v")
        self.ask("HSET", "big", "f", "x" * 3000)
        replies = self.read("HLEN h;" * 4 + "HGETALL big;SCARD h;" + "HGET h f;" * 4)
        self.assert_refused(replies.pop(4), "the limit for what one")
        self.assert_refused(replies.pop(4), "WRONGTYPE")
        self.assertEqual(replies, [1] * 4 + [b"v"] * 4)
