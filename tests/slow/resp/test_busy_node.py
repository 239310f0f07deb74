"""A busy node is slow, not wrong: all commands share the budget of a turn (R60)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.commands import meter
from twisted_kvs.commands.keyspace import keyspace
from twisted_kvs.core.errors import Overloaded
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.messages.results import Result
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)

SCRIPT_S = 0.1
COUNT = (
    "local n = (redis.call('get', KEYS[1]) or 0) + 1 "
    "redis.call('set', KEYS[1], n) return n"
)
LIST_KEYS = "return redis.call('exists', KEYS[1])"


class BusyCase(RedisCase):
    """Three replicas and a proxy; the first replica is the primary."""

    def setUp(self) -> None:
        self.start(4, compact_interval_s=3600)
        self.cluster.advance(2)
        self.longest_turn_s = 0.0

    def slow_down(self, owner: object, name: str, seconds: float) -> None:
        """Let each call of a function take virtual time."""
        function: Callable[..., object] = getattr(owner, name)

        def slow(*args: Any, **more: Any) -> object:
            self.cluster.clock.rightNow += seconds
            return function(*args, **more)

        self.patch(owner, name, slow)

    def lines(self, count: int, at: int = 0) -> list[SimulatedRedisClient]:
        lines = [self.connect(at) for _ in range(count)]
        for line in lines:
            line.send("EXISTS", "first")
        self.cluster.advance(0.3)
        self.assertEqual([line.received() for line in lines], [[0]] * count)
        return lines

    def replies(
        self, lines: list[SimulatedRedisClient], each: int = 1
    ) -> list[list[Any]]:
        """Wait for the replies, and note the longest time without a poll."""
        found: list[list[Any]] = [[] for _ in lines]
        clock = self.cluster.clock
        polled = clock.seconds()

        def has_all() -> bool:
            nonlocal polled
            self.longest_turn_s = max(self.longest_turn_s, clock.seconds() - polled)
            polled = clock.seconds()
            for line, replies in zip(lines, found, strict=True):
                replies += line.received()
            return all(len(replies) == each for replies in found)

        self.assertTrue(self.cluster.advance(30, until=has_all), found)
        return found


class ScriptTests(BusyCase):
    """Many clients send scripts that take ``SCRIPT_S`` each."""

    def setUp(self) -> None:
        super().setUp()
        self.slow_down(self.node(0).lua, "run", SCRIPT_S)

    def crowd(self, lines: list[SimulatedRedisClient]) -> list[SimulatedRedisClient]:
        for line in lines:
            line.send("EVAL", COUNT, 1, "n")
        return lines

    def test_one_script_a_turn(self) -> None:
        """Local and forwarded scripts all run, once each, with a poll between two."""
        lines = self.crowd([*self.lines(30), *self.lines(5, 1), *self.lines(5, 3)])
        self.assertEqual(sorted(self.replies(lines)), [[n] for n in range(1, 41)])
        self.assertLess(self.longest_turn_s, 2 * SCRIPT_S)
        self.assertFalse(any(line.closed for line in lines))

    def test_the_primary_steps_down(self) -> None:
        """The scripts that still wait for their turn run at its successor."""
        lines = self.crowd(self.lines(20))
        self.cluster.advance(3 * SCRIPT_S)
        self.node(0).leave()
        stepped_down = self.cluster.clock.seconds()
        self.assertEqual(sorted(self.replies(lines)), [[n] for n in range(1, 21)])
        # Only the first primary is slow.
        self.assertLess(self.cluster.clock.seconds() - stepped_down, 5 * SCRIPT_S)

    def test_scripts_that_only_read(self) -> None:
        """Read-only scripts share the budget of a turn, too."""
        lines = self.lines(30)
        began = self.cluster.clock.seconds()
        for line in lines:
            line.send("EVAL_RO", LIST_KEYS, 1, "n")
        self.assertLess(self.cluster.clock.seconds() - began, 2 * SCRIPT_S)
        self.assertEqual(self.replies(lines), [[0]] * 30)
        self.assertLess(self.longest_turn_s, 2 * SCRIPT_S)

    def test_a_pipeline_does_not_overtake(self) -> None:
        """Clients that wait come before the next scripts of one that was served."""
        [eager], others = self.lines(1), self.lines(10)
        eager.write(encode_command("EVAL", COUNT, 1, "n") * 5)
        numbers = self.replies(self.crowd(others))
        self.assertLessEqual(max(numbers), [12])

    def test_reads_are_served_between_scripts(self) -> None:
        """PING and GET do not wait for the queue of writes."""
        [line], busy = self.lines(1), self.lines(30)
        self.crowd(busy)
        self.cluster.advance(5 * SCRIPT_S)
        self.assertEqual(line.ask("PING", limit_s=3 * SCRIPT_S), "PONG")
        self.assertIsNone(line.ask("GET", "other", limit_s=3 * SCRIPT_S))

    def test_clients_wait_for_room(self) -> None:
        """More clients than the limit for requests at once are not refused."""
        self.start(1, k=1, requests_in_flight_max=16)
        self.cluster.advance(1)
        self.slow_down(self.node(0).lua, "run", SCRIPT_S)
        lines = self.crowd(self.lines(40))
        self.assertEqual(sorted(self.replies(lines)), [[n] for n in range(1, 41)])

    def test_http_keeps_its_second(self) -> None:
        """A write that cannot begin in time is refused in time, and never runs."""
        lines = self.crowd(self.lines(30))
        self.cluster.advance(5 * SCRIPT_S)
        writing = self.node(0).writes.change(
            Operation.PUT, (Write("late", b"1"),), EMPTY_PAYLOAD
        )
        self.assert_overloaded(writing)
        self.replies(lines)
        self.assertIsNone(lines[0].ask("GET", "late"))

    def test_an_http_read_keeps_its_second(self) -> None:
        """An HTTP read is refused if it waits behind too many read-only scripts."""
        for line in self.lines(30):
            line.send("EVAL_RO", LIST_KEYS, 1, "n")
        reads = self.node(0).reads
        self.assert_overloaded(
            reads.route_read(Operation.VERSIONS, "n", EMPTY_PAYLOAD, RequestOptions())
        )

    def assert_overloaded(self, request: Deferred[Result]) -> None:
        self.assertRaises(Overloaded, self.cluster.wait, request, limit_s=0.9)

    def test_a_client_closes(self) -> None:
        """A script runs although its client has closed after a long wait."""
        *lines, last = self.crowd(self.lines(30))
        self.cluster.advance(15 * SCRIPT_S)
        last.hang_up()
        self.replies(lines)
        self.cluster.advance(1)
        self.assertEqual(lines[0].ask("GET", "n"), b"30")

    def test_a_suspension(self) -> None:
        """Scripts that wait in the queue of a node that is suspended never run."""
        self.start(2, k=1)
        self.cluster.advance(2)
        self.slow_down(self.node(0).lua, "run", SCRIPT_S)
        lines = self.crowd(self.lines(30))
        self.cluster.advance(5 * SCRIPT_S)
        [before] = self.node(0).replica.antichains.applied("n")
        self.simulation.injector.pause(0, 10_000)
        self.cluster.advance(12)
        [after] = self.node(0).replica.antichains.applied("n")
        self.assertEqual(after.dot, before.dot)
        self.assert_refused(lines[-1].received()[0], "may have given up")


class LargeValueTests(BusyCase):
    """Commands with many keys whose values are large."""

    KEYS = tuple(f"set{n}" for n in range(24))

    def fill(self, line: SimulatedRedisClient) -> None:
        for key in self.KEYS:
            line.send("SADD", key, *range(100))
        self.assertEqual(self.replies([line], len(self.KEYS)), [[100] * len(self.KEYS)])

    def test_long_commands(self) -> None:
        """Long commands keep their place in a pipeline, and take turns."""
        self.patch(meter, "SHORT_US_MAX", 500)
        self.slow_down(keyspace.Keyspace, "delete", SCRIPT_S / 4)
        keys, count = self.KEYS, len(self.KEYS)
        pairs = [word for key in keys for word in (key, "v")]
        for at, command, reply, left in (
            (0, ("DEL", *keys, "none"), count, 0),
            (3, ("UNLINK", *keys), count, 0),
            (1, ("EXISTS", *keys, keys[0]), count + 1, 1),
            (0, ("MGET", *keys), [None] * count, 1),
            (0, ("FLUSHDB",), "OK", 0),
            (1, ("MSET", *pairs), "OK", 1),
        ):
            [line] = self.lines(1, at)
            line.ask("FLUSHDB", limit_s=5)
            self.fill(line)
            pipeline = ("SET", "a", "1"), command, ("EXISTS", keys[-1])
            line.write(b"".join([encode_command(*one) for one in pipeline]))
            self.assertEqual(self.replies([line], 3), [["OK", reply, left]], command[0])
        self.assertLess(self.longest_turn_s, 2 * SCRIPT_S)

    def test_a_transaction_stays_whole(self) -> None:
        """A DEL in a transaction is one commit, however large the values are."""
        self.patch(meter, "SHORT_US_MAX", 500)
        [line] = self.lines(1)
        self.fill(line)
        before = self.node(0).committer.commits
        line.ask("MULTI")
        line.ask("DEL", *self.KEYS)
        self.assertEqual(line.ask("EXEC"), [len(self.KEYS)])
        self.assertEqual(self.node(0).committer.commits - before, 1)
