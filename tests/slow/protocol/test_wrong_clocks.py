"""One wrong clock ends no TTL early, and brings no replaced value back (R2, R27)."""

from __future__ import annotations

from typing import Any

import msgspec

from tests.support.requests.write.change_case import PUT, ChangeCase, header
from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.web.answers import EXPIRES

HOURS_S = 7200


class WrongClockCase(RedisCase):
    """Three replicas, each with a Redis client; the first is the primary."""

    def setUp(self) -> None:
        self.start(3)
        self.cluster.advance(4)
        self.injector = self.simulation.injector
        self.lines = [self.connect(at) for at in range(3)]

    def ask(self, at: int, command: str) -> Any:
        return self.lines[at].ask(*command.split())

    def error_s(self, at: int) -> float:
        """Return how far the time of a node is ahead of the right time."""
        return (self.node(at).runtime.wall_us() - self.cluster.true_us()) / 1e6

    def heal(self) -> None:
        self.injector.heal()
        self.cluster.advance(10)
        self.lines = [self.connect(at) for at in range(3)]


class TtlTests(WrongClockCase):
    """A TTL is a duration."""

    def test_keys_fields_and_locks(self) -> None:
        """The primary's clock jumps between two commands."""
        for seconds in HOURS_S, -HOURS_S:
            self.setUp()
            self.ask(1, "SET lock mine NX EX 10")
            self.injector.skew(0, seconds)
            self.assertIsNone(self.ask(0, "SET lock theirs NX EX 10"))
            for command in "SET k v EX 10", "HSET h f 1", "HEXPIRE h 10 FIELDS 1 f":
                self.ask(0, command)
            self.ask(2, "READONLY")
            self.cluster.advance(8)
            for at in 0, 2:
                ttls = "TTL lock", "TTL k", "HTTL h FIELDS 1 f"
                self.assertEqual([self.ask(at, one) for one in ttls], [2, 2, [2]])
            self.cluster.advance(2.1)
            for at in 0, 2:
                self.assertEqual(self.ask(at, "EXISTS lock k h"), 0)

    def test_a_write_that_replaces_a_crdt(self) -> None:
        self.injector.skew(0, HOURS_S)
        self.ask(0, "INCR n"), self.ask(0, "SET n 5 EX 10")
        self.assertEqual([self.ask(1, "INCR n"), self.ask(1, "TTL n")], [6, 10])

    def test_both_sides_change_a_hash(self) -> None:
        """A timestamp beyond the TTL does not make the other side's change expired."""
        self.ask(0, "HSET h old 1"), self.ask(0, "EXPIRE h 600")
        self.cluster.advance(1)
        self.injector.skew(2, HOURS_S)
        self.injector.partition(0b100)
        self.cluster.advance(6)
        self.ask(0, "HSET h left 1"), self.ask(2, "HSET h right 1")
        self.heal()
        self.assertCountEqual(self.ask(0, "HKEYS h"), [b"old", b"left", b"right"])

    def test_both_sides_increment_a_field(self) -> None:
        """A stamp beyond the TTL does not begin a new count."""
        self.ask(0, "HSET h f 10"), self.ask(0, "HEXPIRE h 600 FIELDS 1 f")
        self.cluster.advance(1)
        self.injector.skew(2, HOURS_S)
        self.injector.partition(0b100)
        self.cluster.advance(6)
        self.ask(0, "HEXPIRE h 900 FIELDS 1 f")
        self.ask(0, "HINCRBY h f 1"), self.ask(2, "HINCRBY h f 2")
        self.heal()
        self.assertEqual(self.ask(0, "HGET h f"), b"13")

    def test_timestamps_of_fields_stay_wall_clocks(self) -> None:
        self.injector.skew(2, HOURS_S)
        self.injector.partition(0b100)
        self.cluster.advance(6)
        self.ask(2, "HSET h f ahead")
        self.cluster.advance(1)
        self.ask(0, "HSET h f later")
        self.heal()
        self.assertEqual(self.ask(0, "HGET h f"), b"ahead")


class MedianTests(WrongClockCase):
    """When a node corrects its time."""

    def test_in_a_partition(self) -> None:
        self.injector.partition(0b100)
        self.cluster.advance(30)
        self.injector.skew(2, -HOURS_S)
        self.assertApproximates(self.error_s(2), 0, 0.1)

    def test_after_a_restart(self) -> None:
        self.injector.skew(2, HOURS_S)
        self.injector.restart(2)
        self.cluster.advance(2)
        self.assertApproximates(self.error_s(2), 0, 0.1)

    def test_late_messages_are_no_wrong_clock(self) -> None:
        self.injector.noise(0, 0, 2500)
        for _ in range(300):
            self.cluster.advance(0.1)
            self.assertEqual([self.error_s(at) for at in range(3)], [0] * 3)

    def test_all_clocks_are_set(self) -> None:
        for seconds in HOURS_S, 0:
            for at in range(3):
                self.injector.skew(at, seconds)
            self.cluster.advance(3)
            self.assertEqual([self.error_s(at) for at in range(3)], [seconds] * 3)

    def test_no_majority(self) -> None:
        """Half of the clocks do not correct the other half."""
        for count in 2, 4:
            self.start(count, k=2)
            for at in range(count // 2):
                self.simulation.injector.skew(at, HOURS_S)
            self.cluster.advance(5)
            self.assertEqual([self.error_s(0), self.error_s(count - 1)], [HOURS_S, 0])

    def test_removed_members_do_not_count(self) -> None:
        for at in 1, 2:
            self.injector.skew(at, HOURS_S)
        self.cluster.advance(3)
        self.assertApproximates(self.error_s(0), HOURS_S, 0.1)
        for at in 1, 2:
            self.injector.kill(at, True)
        for name in self.names[1:]:
            self.change_view(0, "remove", name)
        self.assertEqual(self.error_s(0), 0)


class ReplacedValueTests(WrongClockCase):
    """One side replaces a value, and the other side builds on that value."""

    def play(self, left: list[str], right: str, *, first_s: int, then_s: int) -> Any:
        self.injector.skew(0, first_s)
        self.ask(0, "SET n 100")
        self.cluster.advance(1)
        self.injector.skew(0, then_s)
        self.injector.partition(0b100)
        self.cluster.advance(6)
        self.ask(2, right)
        self.cluster.advance(1)
        for command in left:
            self.ask(0, command)
        self.heal()
        return self.ask(1, "GET n")

    def test_as_with_right_clocks(self) -> None:
        for left, right, shown in (
            (["SET n 5"], "INCR n", b"6"),
            (["DEL n"], "INCR n", b"1"),
            (["DEL n", "SET n 5"], "INCR n", b"6"),
            (["SET n 5"], "EXPIRE n 9000", b"5"),
        ):
            for then_s in 0, -HOURS_S:
                self.setUp()
                self.assertEqual(
                    self.play(left, right, first_s=0, then_s=then_s), shown
                )

    def test_the_later_of_two_that_replace_a_value_from_the_future(self) -> None:
        for early, late in (0, 2), (2, 0):
            for command, shown in ("SET n 2", b"2"), ("DEL n", None):
                self.setUp()
                self.injector.skew(0, HOURS_S)
                self.ask(0, "SET n 100")
                self.injector.skew(0, 0)
                self.cluster.advance(1)
                self.injector.partition(0b100)
                self.cluster.advance(6)
                self.ask(early, "SET n 0"), self.ask(early, "SET n 1")
                self.cluster.advance(1)
                self.ask(late, command)
                self.heal()
                self.assertEqual(self.ask(1, "GET n"), shown)

    def test_a_fast_clock_does_not_decide_later_conflicts(self) -> None:
        self.injector.skew(0, HOURS_S)
        self.ask(0, "SET k old")
        self.injector.skew(0, 0)
        self.cluster.advance(1)
        self.injector.partition(0b100)
        self.cluster.advance(6)
        self.ask(0, "SET k first"), self.ask(0, "SET k second")
        self.cluster.advance(1)
        self.ask(2, "SET k last")
        self.heal()
        self.assertEqual(self.ask(1, "GET k"), b"last")


class ReplacedCounterTests(WrongClockCase):
    """A clock was ahead.  Then both sides of a partition replace a counter."""

    def count_from_the_future(self, key: str) -> None:
        self.injector.skew(0, HOURS_S)
        self.ask(0, f"SET {key} 5")
        self.injector.skew(0, 0)
        self.cluster.advance(0.01)
        self.ask(0, f"INCR {key}")

    def split(self) -> None:
        self.cluster.advance(1)
        self.injector.partition(0b100)
        self.cluster.advance(6)

    def assert_later_set_wins(self, *keys: str) -> None:
        self.cluster.advance(0.1)
        for key in keys:
            self.ask(2, f"SET {key} right")
        self.heal()
        shown = [self.ask(at, f"GET {key}") for key in keys for at in range(3)]
        self.assertEqual(shown, [b"right"] * len(shown))

    def test_the_later_set_wins(self) -> None:
        for key in "abc":
            self.count_from_the_future(key)
        self.split()
        for command in "DEL a", "SET b zzz", "SET c first", "SET c second":
            self.ask(0, command)
        self.assert_later_set_wins(*"abc")

    def test_the_later_delete_wins(self) -> None:
        self.count_from_the_future("n")
        self.split()
        self.ask(0, "SET n first"), self.ask(0, "SET n second")
        self.cluster.advance(0.1)
        self.ask(2, "DEL n")
        self.heal()
        self.assertEqual([self.ask(at, "GET n") for at in range(3)], [None] * 3)

    def test_a_delete_goes_by_the_corrected_clock(self) -> None:
        """The stamps of the deleting process are still ahead."""
        self.injector.skew(0, HOURS_S)
        self.ask(0, "INCR other")
        self.injector.skew(0, 0)
        self.ask(0, "INCR n")
        self.split()
        self.ask(0, "DEL n")
        self.assert_later_set_wins("n")


class HttpTests(ChangeCase):
    """A PUT at a replica whose clock is behind."""

    def test_ttl_and_timestamp(self) -> None:
        self.cluster.advance(4)
        self.ask(0, PUT, Write("k", b'"1"'))
        self.cluster.advance(1)
        self.simulation.injector.skew(2, -HOURS_S)
        answer = self.ask(2, PUT, Write("k", b'"2"', ttl_s=60))
        now_s = self.cluster.true_us() / 1e6
        timestamp = msgspec.json.decode(answer.body)["timestamp"]
        self.assertApproximates(float(timestamp), now_s - HOURS_S, 0.5)
        self.assertApproximates(float(header(answer, EXPIRES) or 0), now_s + 60, 0.5)
        for passed_s, shown in (59, "2"), (1.1, None):
            self.cluster.advance(passed_s)
            self.assertEqual([self.value(at, "k") for at in range(4)], [shown] * 4)
