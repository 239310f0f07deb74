"""MULTI, EXEC and WATCH."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from tests.support.memory_limits import patch_limits
from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.commands import meter
from twisted_kvs.core.keys.globs import PATTERN_BYTES_MAX
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
)


class TransactionTests(OneNodeCase):
    """A transaction happens completely, or not at all."""

    def test_replies(self) -> None:
        """EXEC returns the reply to each command, which has seen those before it."""
        self.assert_replies(
            ("MULTI", "OK"),
            ("SET a 1", "QUEUED"),
            ("GET a", "QUEUED"),
            ("SET a 2 NX", "QUEUED"),
            ("DEL a b", "QUEUED"),
            ("PING", "QUEUED"),
            ("SET b 3 EX 10", "QUEUED"),
            ("TTL b", "QUEUED"),
            ("EXEC", ["OK", b"1", None, 1, "PONG", "OK", 10]),
            ("MGET a b", [None, b"3"]),
            ("MULTI", "OK"),
            ("EXEC", []),
        )

    def test_errors(self) -> None:
        """A command that is refused ends the transaction; a failed one does not."""
        for bad in ("DUMP a", "GET", "SET " + "k" * 5000 + " 1", "GEOADD a 1"):
            self.ask("MULTI")
            self.ask("SET", "a", "1")
            self.assertIsInstance(self.ask(*bad.split()), RefusedCommand)
            self.assert_refused(self.ask("EXEC"), "EXECABORT")
        self.assert_replies(("EXISTS a", 0), ("MULTI", "OK"), ("SET a 1", "QUEUED"))
        self.assert_refused(self.ask("MULTI"), "nested")
        self.assert_refused(self.ask("WATCH", "a"), "not allowed")
        self.assert_replies(("UNWATCH", "QUEUED"), ("EXEC", ["OK", "OK"]))
        self.assert_replies(("MULTI", "OK"), ("DEL a", "QUEUED"), ("DISCARD", "OK"))
        self.assert_replies(("DEL a", 1), ("MULTI", "OK"))
        self.assert_replies(("SET a 1", "QUEUED"), ("RENAME x y", "QUEUED"))
        replies = self.ask("EXEC")
        assert isinstance(replies, list)
        self.assert_refused(replies[1], "no such key")
        self.assertEqual(self.ask("GET", "a"), b"1")
        for command in ("EXEC", "DISCARD"):
            self.assert_refused(self.ask(command), f"{command} without MULTI")

    def test_limits(self) -> None:
        """A transaction that grows too large is refused, and frees its memory."""
        for command in (["SET", "a", "x" * 2**20], ["PING"], ["INFO", *[""] * 9000]):
            self.ask("MULTI")
            while not isinstance(self.ask(*command), RefusedCommand):
                pass
            self.assert_refused(self.ask("EXEC"), "EXECABORT")
            self.assertEqual(self.port_of().state.clients.body_bytes.used, 0)
        self.assertEqual(self.ask("WATCH", *range(6000)), "OK")
        self.assert_refused(self.ask("WATCH", *range(6000, 12_000)), "watched keys")

    def test_watch(self) -> None:
        """EXEC does nothing if a watched key has changed, also if that was undone."""
        other = self.connect()
        for change, expected in (
            (("GET", "a"), ["OK"]),
            (("SET", "b", "2"), ["OK"]),
            (("SET", "a", "0"), None),
            (("DEL", "a"), None),
            (("EXPIRE", "a", "100"), None),
        ):
            self.assert_replies(("SET a 0", "OK"), ("WATCH a c", "OK"))
            other.ask(*change)
            self.assert_replies(("MULTI", "OK"), ("SET a 9", "QUEUED"))
            self.assertEqual(self.ask("EXEC"), expected, change)
        self.assert_replies(("WATCH a", "OK"), ("SET a 1", "OK"), ("UNWATCH", "OK"))
        self.assert_replies(("MULTI", "OK"), ("PING", "QUEUED"), ("EXEC", ["PONG"]))


Command = tuple[str | int, ...]


def count(times: int) -> Generator[Command, object, None]:
    """Yield commands that add to a number, and take their replies."""
    while times:
        yield "WATCH", "n"
        found = yield "GET", "n"
        assert found is None or isinstance(found, bytes)
        yield ("MULTI",)
        yield "SET", "n", int(found or 0) + 1
        times -= (yield ("EXEC",)) is not None


class CountingTests(RedisCase):
    """A counter with WATCH."""

    def run_all(self, *lines: SimulatedRedisClient, times: int) -> None:
        """Let clients count at the same time."""
        running = {line: count(times) for line in lines}
        for line, program in running.items():
            line.send(*next(program))

        def go_on() -> bool:
            for line, program in list(running.items()):
                for reply in line.received():
                    try:
                        line.send(*program.send(reply))
                    except StopIteration:
                        del running[line]
            return not running

        self.assertTrue(self.cluster.advance(60, until=go_on))

    def test_no_change_is_lost(self) -> None:
        """Clients that count at the same time count completely, at any nodes."""
        for nodes in ((0, 0, 0), (0, 1, 2, 3), (3, 3, 3)):
            self.start(4, k=3)
            self.cluster.advance(2)
            lines = [self.connect(at) for at in nodes]
            self.run_all(*lines, times=10)
            self.assertEqual(lines[0].ask("GET", "n"), b"%d0" % len(nodes))

    def test_one_is_first(self) -> None:
        """Of several clients that create a key at the same time, one succeeds."""
        self.start(4, k=3)
        self.cluster.advance(2)
        lines = [self.connect(at) for at in range(4)]
        for turn in range(30):
            for line in lines:
                line.send("SET", f"lock{turn}", "mine", "NX")
            self.cluster.advance(1)
            replies = [reply for line in lines for reply in line.received()]
            self.assertEqual(sorted(map(str, replies)), ["None"] * 3 + ["OK"])


class ListingTests(OneNodeCase):
    """KEYS, SCAN, DBSIZE and RANDOMKEY are part of their transaction."""

    def transact(self, *commands: str) -> Any:
        self.assert_replies(("MULTI", "OK"), *[(one, "QUEUED") for one in commands])
        return self.ask("EXEC")

    def test_all_or_nothing(self) -> None:
        """A write before a listing is dropped if a limit ends the transaction."""
        patch_limits(self, reply_bytes=3000)
        self.patch(meter, "BYTES_MAX", 3000)
        self.ask("SET", "big", "x" * 1000)
        for listing in "KEYS *", "SCAN 0", "DBSIZE", "RANDOMKEY":
            refused = self.transact("INCR n", listing, *["GET big"] * 4)
            self.assert_refused(refused, "the limit for what one")
            self.assertIsNone(self.ask("GET", "n"))

    def test_own_writes(self) -> None:
        """A listing shows the commands before it, in its database."""
        self.ask("MSET", "a", 1, "b", 1, "c", 1)
        self.ask("SET", "over", 1, "PX", 1)
        self.cluster.advance(0.01)
        writes = "DEL a nothing", "SET b 2", "RPUSH l x", "HSET h f v", "HDEL h f"
        listings = "DBSIZE", "KEYS *", "SCAN 0 TYPE list", "SCAN 0 MATCH [ab]"
        self.assertEqual(
            self.transact(*writes, *listings)[len(writes) :],
            [3, [b"b", b"c", b"l"], [b"0", [b"l"]], [b"0", [b"b"]]],
        )
        self.assertEqual(
            self.transact("SELECT 1", "RANDOMKEY", "SET x 1", "RANDOMKEY", "DBSIZE"),
            ["OK", None, "OK", b"x", 1],
        )

    def test_bad_arguments(self) -> None:
        """Only the listing fails, as in Redis."""
        first, cursor, count, last = self.transact(
            "INCR n", "SCAN 7", "SCAN 0 COUNT 0", "INCR n"
        )
        self.assert_refused(cursor, "does not know the cursor")
        self.assert_refused(count, "syntax error")
        self.assertEqual((first, last), (1, 2))

    def test_a_pattern_that_is_too_long(self) -> None:
        """Only the listing fails."""
        pattern = "x" * (PATTERN_BYTES_MAX + 1)
        for listing in f"KEYS {pattern}", f"SCAN 0 MATCH {pattern}":
            replies = self.transact("SET n 1", listing, "INCR n")
            self.assertIsInstance(replies, list)
            self.assert_refused(replies[1], "the limit for patterns")
            self.assertEqual(replies[::2], ["OK", 2])

    def test_cursors(self) -> None:
        """A SCAN goes on inside and outside of transactions, a page at a time."""
        keys = [b"\xff", b"\xfe", *[b"k%02d" % n for n in range(23)]]
        self.ask("MSET", *[word for key in keys for word in (key, "v")])
        cursor, pages = b"0", list[Any]()
        while not pages or cursor != b"0":
            command = f"SCAN {int(cursor)} COUNT 2"
            reply: Any = (
                self.ask(*command.split())
                if len(pages) % 3 == 2
                else self.transact("SET k05 again", command)[1]
            )
            cursor = reply[0]
            pages.append(reply[1])
        self.assertEqual(max(map(len, pages)), 2)
        self.assertCountEqual([key for page in pages for key in page], keys)

    def test_random_keys(self) -> None:
        """RANDOMKEY goes through the whole database, and begins again."""
        self.ask("MSET", *[word for n in range(300) for word in (f"{n:03}", "v")])
        hundreds = [self.transact("RANDOMKEY")[0][:1] for _ in range(5)]
        self.assertEqual(hundreds, [b"0", b"1", b"2", b"0", b"1"])

    def test_count_lists_no_keys(self) -> None:
        self.ask("MSET", "a", 1, "b", 1)
        self.patch(PendingSiblings, "names", None)
        self.line.send("SET", "uncommitted", 1)
        for command in "MULTI", "DEL a", "DBSIZE", "EXEC":
            self.line.send(*command.split())
        self.cluster.advance(1)
        self.assertEqual(self.line.received()[-1], [1, 2])

    def test_long_transaction(self) -> None:
        """Other clients cannot change the count between two commands."""
        self.ask("MSET", "a", 1, "b", 1)
        self.patch(meter, "SHORT_US_MAX", 2000)
        filling = [f"SET k{n} v" for n in range(400)]
        commands = "DBSIZE", *filling, "DBSIZE", "SCAN 0 COUNT 1"
        self.assert_replies(("MULTI", "OK"), *[(one, "QUEUED") for one in commands])
        self.line.send("EXEC")
        other = self.connect()
        for n in range(20):
            other.ask("SET", f"other{n}", 1)
        self.cluster.advance(5)
        replies: Any = self.line.received()[0]
        self.assertEqual(replies[-2] - replies[0], 400)
        self.assertEqual(replies[-1][1], [b"a"])
