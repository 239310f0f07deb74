"""MULTI, EXEC and WATCH."""

from __future__ import annotations

from collections.abc import Generator

from tests.selection import slow
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
)

from .redis_case import OneNodeCase, RedisCase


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

    @slow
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


@slow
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
