"""Commands that change a part of a string; ``test_redis_oracle`` has their options."""

from __future__ import annotations

from typing import Any

from tests.support.requests.tracing import traced
from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.core.settings import MIB
from twisted_kvs.simulation.world.redis_client import encode_command


class PartsTests(OneNodeCase):
    """APPEND, SETRANGE and the bit commands work on ordinary strings."""

    def test_substrings(self) -> None:
        """A change keeps the TTL, fills a gap with zeros, and works on a counter."""
        self.assert_replies(
            ("INCR a", 1),
            ("EXPIRE a 100", 1),
            ("APPEND a 0", 2),
            ("INCR a", 11),
            ('SETRANGE a 3 "x', 5),
            ("SETRANGE a 0 2", 5),
            ("GET a", b'21\0"x'),
            ("TTL a", 100),
        )

    def test_long_bitmap(self) -> None:
        """Bits are found and counted anywhere in a long string."""
        self.assert_replies(
            ("SETBIT a 3000001 1", 0),
            ("SETBIT a 3000001 1", 1),
            ("GETBIT a 3000001", 1),
            ("BITPOS a 1", 3000001),
            ("BITOP NOT b a", 375001),
            ("BITPOS b 0 3 -1 BIT", 3000001),
            ("BITCOUNT b 3 -2 BIT", 3000003),
            ("BITOP AND c a b", 375001),
            ("BITCOUNT c", 0),
        )

    def test_an_empty_range(self) -> None:
        """As in Redis, BITCOUNT ignores the unit of a reversed range from the end."""
        self.assert_replies(("SET b x", "OK"), ("BITCOUNT b -1 -5 x", 0))
        self.assert_refused(self.ask("BITCOUNT", "b", 1, 0, "x"), "syntax error")

    def test_fields(self) -> None:
        """An integer within a string wraps, saturates or stays when it overflows."""
        self.assert_replies(
            ("BITFIELD a SET i8 3 127 INCRBY i8 3 1", [0, -128]),
            ("BITFIELD a OVERFLOW SAT INCRBY u8 3 200", [255]),
            ("BITFIELD a OVERFLOW FAIL INCRBY u8 3 1 GET u8 #1", [None, 224]),
            ("BITFIELD_RO a GET u16 0", [0x1FE0]),
        )

    def test_bloom_filter(self) -> None:
        """A transaction may set and test hundreds of bits of a bitmap of 1 MiB."""
        self.assert_replies((f"SETBIT a {8 * MIB - 1} 1", 0), ("MULTI", "OK"))
        for at in range(200):
            self.ask("SETBIT", "a", str(at * 40_000), "1")
            self.ask("GETBIT", "a", str(at * 40_000))
        self.assertEqual(self.ask("EXEC"), [0, 1] * 200)

    def test_limit(self) -> None:
        """No command lets a string grow beyond the limit for values."""
        self.start(1, k=1, value_bytes_max=4)
        self.cluster.advance(1)
        ask = self.connect().ask
        self.assertEqual(ask("APPEND", "a", "full"), 4)
        for command in "APPEND a x", f"SETRANGE a {2**62} x", "SETBIT a 32 0":
            self.assert_refused(ask(*command.split()), "the limit is 4")
        self.assertEqual(ask("GET", "a"), b"full")


class PipelineTests(OneNodeCase):
    """The commands of one request change a string that is not encoded yet."""

    def piped(self, *commands: str) -> list[Any]:
        line = self.connect()
        line.write(b"".join([encode_command(*one.split()) for one in commands]))
        self.cluster.advance(0.5)
        return line.received()

    def test_a_pipeline_encodes_once(self) -> None:
        self.assertEqual(self.ask("APPEND", "log", "a" * 400_000), 400_000)
        commands = "APPEND log b", "SETBIT log 6 1", "GETRANGE log 0 1", "STRLEN log"
        with traced() as calls:
            replies = self.piped(*commands * 20)
        self.assertEqual(replies[:4], [400_001, 0, b"ca", 400_001])
        self.assertEqual(replies[-4:], [400_020, 1, b"ca", 400_020])
        self.assertEqual(calls.count("to_stored"), 1)
        self.assertEqual(self.ask("GET", "log"), b"c" + b"a" * 399_999 + b"b" * 20)

    def test_other_commands_see_the_change(self) -> None:
        steps = [
            ("APPEND a 1", 1),
            ("EXPIRE a 100", 1),
            ("APPEND a 2", 2),
            ("TTL a", 100),
            ("INCR a", 13),
            ("APPEND a 4", 3),
            ("RENAME a b", "OK"),
            ("APPEND a x", 1),
            ("BITOP OR c a a", 1),
            ("DEL a", 1),
            ("SETRANGE a 1 y", 2),
            ("GET a", b"\0y"),
            ("GET b", b"134"),
            ("GET c", b"x"),
        ]
        commands, replies = zip(*steps, strict=True)
        self.assertEqual(self.piped(*commands), [*replies])
        self.assertEqual(self.ask("DEL", "a", "b", "c"), 3)
        self.assertEqual(self.piped("MULTI", *commands, "EXEC")[-1], [*replies])

    def test_a_failed_script_leaves_no_trace(self) -> None:
        calls = "redis.call('SETRANGE','a',0,'x')redis.call('SETRANGE','a',2^25,'x')"
        replies = self.piped("APPEND a 12", f"EVAL {calls} 0", "APPEND a 3")
        self.assert_refused(replies.pop(1), "the limit is")
        self.assertEqual([*replies, self.ask("GET", "a")], [2, 3, b"123"])

    def test_one_request_beside_an_uncommitted_value(self) -> None:
        """The value of another client's write counts once for the request's work."""
        self.simulation.injector.stall(0, 300)
        self.connect().send("SETBIT", "a", 3_200_000, 1)
        self.cluster.advance(0.01)
        with traced() as calls:
            replies = self.piped(*[f"SETBIT a {at} 1" for at in range(50)])
        self.assertEqual(replies, [0] * 50)
        self.assertEqual(calls.count("run_steps"), 1)
