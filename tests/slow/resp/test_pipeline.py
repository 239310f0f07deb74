"""The commands of a pipeline, and those of one turn, share commits (R59)."""

from __future__ import annotations

from itertools import product

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.resp.fast_path import FEW_WRITES
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
    encode_command,
)


class PipelineTests(RedisCase):
    """Pipelines at the primary, at another one, and at a proxy."""

    def setUp(self) -> None:
        self.start(4, compact_interval_s=3600)
        self.cluster.advance(1)

    def line(self, at: int) -> SimulatedRedisClient:
        line = self.connect(at)
        line.ask("GET", "first")
        return line

    def write(self, line: SimulatedRedisClient, *commands: str) -> None:
        line.write(b"".join([encode_command(*one.split()) for one in commands]))

    def replies(self, line: SimulatedRedisClient, *commands: str) -> list[object]:
        self.write(line, *commands)
        found: list[object] = []

        def has_all() -> bool:
            found.extend(line.received())
            return len(found) == len(commands)

        self.cluster.advance(3, until=has_all)
        return found

    def commits(self) -> int:
        return self.node(0).committer.commits

    def test_any_mixture_is_one_commit(self) -> None:
        """Commands that need different things run in their order, in one commit."""
        forms = {
            "SET a{} 1 EX 60": "OK",
            "INCR a{}": 2,
            "GET a{}": b"2",
            "HSET h{} f v": 1,
            "EXPIRE h{} 90": 1,
            "SET a{} 3 NX": None,
            "INCR a{}  ": 3,
            "DEL a{}": 1,
            "TTL h{}": 90,
        }
        for at in (0, 1, 3):
            line, before = self.line(at), self.commits()
            commands = [form.format(f"{at}.{n}") for n in range(20) for form in forms]
            self.assertEqual(self.replies(line, *commands), [*forms.values()] * 20)
            self.assertEqual(self.commits() - before, 1)

    def test_clients_share_a_request(self) -> None:
        """Commands of different clients in one turn are one commit."""
        lines = [self.line(0) for _ in range(5)]
        before = self.commits()
        for number, line in enumerate(lines):
            line.send("MSET", number, "v")
        self.assertEqual([line.answer() for line in lines], ["OK"] * 5)
        self.assertEqual(self.commits() - before, 1)

    def test_a_get_stays_behind_a_set(self) -> None:
        """Of two clients that set their flag and read the other's, one sees it."""
        paddings = [[f"SET pad{n} x" for n in range(k)] for k in (0, 2 * FEW_WRITES)]
        for n, (one, two, pad) in enumerate(product((0, 1, 3), (0, 1, 3), paddings)):
            first, second = self.line(one), self.line(two)
            self.write(first, *pad, f"SET a{n} 1", f"GET b{n}")
            self.write(second, *pad, f"SET b{n} 1", f"GET a{n}")
            self.cluster.advance(0.3)
            seen = first.received()[-1], second.received()[-1]
            self.assertIn(seen, [(None, b"1"), (b"1", None)], (one, two))

    def test_a_set_stays_behind_a_get(self) -> None:
        """A GET between two SETs shows the first one, and no write that follows."""
        for at in (0, 1, 3):
            line, rival = self.line(at), self.line(at)
            line.ask("MSET", "k", "0", "echo", "none")
            self.write(line, "SET k 1", "GET k", "GET echo", "SET k 2")
            self.write(rival, "SET x 1", "GET k", "SET echo heard")
            self.cluster.advance(0.3)
            (_, own, echo, _), (_, heard, _) = line.received(), rival.received()
            self.assertEqual(own, b"1")
            self.assertIn((echo, heard), [(b"none", b"2"), (b"heard", b"0")])

    def test_unusual_values_behind_a_set(self) -> None:
        """A set and long values get their replies, and each SET is made once."""
        line = self.line(0)
        line.ask("SADD", "set", "member")
        line.ask("SET", "long", "x" * 2**20)
        replies = self.replies(line, "GET k", "SET k 1", "GET set", "GET k")
        self.assert_refused(replies.pop(2), "WRONGTYPE")
        self.assertEqual(replies, [None, "OK", b"1"])
        replies = self.replies(line, "GET k", "SET k 2", *["GET long"] * 3)
        self.assertEqual(replies, [b"1", "OK", *[b"x" * 2**20] * 3])

    def test_a_full_disk_behind_a_set(self) -> None:
        """Another replica runs the commands that the primary could not store."""
        line = self.line(0)
        self.simulation.injector.full(0, True)
        replies = self.replies(line, "SET a 1", "GET a", "GET b")
        self.assertEqual(replies, ["OK", b"1", None])

    def test_a_get_before_a_refused_set_is_no_error(self) -> None:
        """INFO counts only the commands whose reply was an error."""
        line = self.line(0)
        for at in range(4):
            self.simulation.injector.full(at, True)
        found, refusal = self.replies(line, "GET a", "SET a 1")
        self.assertIsNone(found)
        self.assertIsInstance(refusal, RefusedCommand)
        stats = str(line.ask("INFO", "commandstats"))
        self.assertIn("cmdstat_set", stats)
        self.assertNotIn("cmdstat_get", stats)

    def test_times_to_live(self) -> None:
        """Every form of SET gives the time that it names, or its error."""
        line = self.line(0)
        lives = {
            "SET k v EX 70": 70,
            "set k v px 80000": 80,
            "SETEX k 90 v": 90,
            "SET k v EX 1000000000": 10**9,
            "SET k v": -1,
        }
        for command, seconds in lives.items():
            self.assertEqual(self.replies(line, command), ["OK"])
            self.assertEqual(self.replies(line, "TTL k", "GET k"), [seconds, b"v"])
        for command in ("SET k w EX 0", "SETEX k 01 w", "SET k w EX x", "SET k w A 1"):
            self.assert_refused(self.replies(line, command)[0], "ERR")
        self.assertEqual(line.ask("GET", "k"), b"v")

    def test_without_a_replica(self) -> None:
        """A command that is refused there takes no other one with it."""
        self.simulation.injector.partition(0b1000)
        self.cluster.advance(11)
        first, refused, last = self.replies(
            self.line(3), "SET a 1", "SET a 2 NX", "GET a"
        )
        self.assertEqual((first, last), ("OK", b"1"))
        self.assert_refused(refused, "no primary")
