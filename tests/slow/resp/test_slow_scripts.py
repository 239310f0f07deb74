"""While a script has run for 5 s, an equal call gets ``BUSY`` (R52)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import capturedLogs, formatEvent

from tests.support.resp.connections import codes
from tests.support.resp.long_steps import SCRIPTS, LongStepCase
from twisted_kvs.commands.scripts.source import script_hash
from twisted_kvs.core.errors import NeedsLongStep
from twisted_kvs.simulation.world.lua import SimulatedLua
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)

COUNT = "return redis.call('incr', KEYS[1]) -- simulated"
READ = "return redis.call('get', KEYS[1]) -- simulated"
ONCE = f"if redis.call('incr', KEYS[1]) > 1 then return 'quick' end {READ}"
"""Only its first call is slow, as if that had emptied a queue."""
LIBRARY = (
    "#!lua name=slow\n"
    "redis.register_function('count', function(keys) "
    "return redis.call('incr', keys[1]) end) "
    "redis.register_function{function_name='read', flags={'no-writes'}, "
    "callback=function(keys) return redis.call('get', keys[1]) end} -- simulated"
)
PRIMARY, REPLICA, PROXY = 0, 1, 3
Command = Sequence[str | bytes | int]


def count(seconds: float = 9, key: str = "runs") -> Command:
    """Return a call that increments a key, and takes so long."""
    return "EVAL", COUNT, 1, key, str(seconds)


class SlowScriptCase(LongStepCase):
    """A script with an argument takes that many seconds, after its commands."""

    def setUp(self) -> None:
        run, sleep = SimulatedLua.run, SCRIPTS["SLEEP"].encode()

        def run_slowly(lua: SimulatedLua, script: Any, *args: Any, **more: Any) -> Any:
            result = run(lua, script, *args, **more)
            if script[3] and result != b"quick":
                if lua.pause is None:
                    raise NeedsLongStep("this takes too long")
                run(lua, (sleep, script_hash(sleep), [], script[3]), *args, **more)
            return result

        self.patch(SimulatedLua, "run", run_slowly)
        super().setUp()

    def send(self, at: int, *commands: Command) -> SimulatedRedisClient:
        """Send a pipeline on a new connection."""
        line = self.connect(at)
        line.write(b"".join([encode_command(*command) for command in commands]))
        return line

    def assert_replies(self, line: SimulatedRedisClient, expected: str) -> None:
        self.assertEqual(" ".join(codes(line.received())), expected)

    def assert_runs(self, times: int) -> None:
        self.cluster.advance(12)
        self.assert_everywhere("GET runs", b"%d" % times)
        self.assertEqual(self.node(PRIMARY).requests.local.slow_scripts.runs, {})


class RefusalTests(SlowScriptCase):
    """Which calls are refused."""

    def test_client_that_has_timed_out(self) -> None:
        """A client that closes and repeats its call gets BUSY at any node."""
        first = self.send(PROXY, count())
        self.cluster.advance(5)
        first.hang_up()
        for at in PRIMARY, REPLICA, PROXY:
            self.assert_refused(
                self.connect(at).ask(*count()),
                "BUSY a call with the same script, keys and arguments is running",
            )
        self.assert_runs(1)

    def test_counted_and_logged(self) -> None:
        """The primary counts each refusal, and names the script in its log."""
        self.send(PROXY, count())
        self.cluster.advance(5)
        with capturedLogs() as events:
            self.send(REPLICA, count(), count())
            self.cluster.advance(1)
        metrics = {one.name: one.value for one in self.node(PRIMARY).metrics()}
        self.assertEqual(metrics["kvs_scripts_busy"], 2)
        [line] = [text for text in map(formatEvent, events) if "with BUSY" in text]
        self.assertIn(script_hash(COUNT.encode()).decode(), line)

    def test_all_commands(self) -> None:
        """A script is the same with its source and with its hash."""
        ask = self.lines[REPLICA].ask
        ask("FUNCTION", "LOAD", LIBRARY)
        count_hash, read_hash = [ask("SCRIPT", "LOAD", one) for one in (COUNT, READ)]
        assert isinstance(count_hash, bytes) and isinstance(read_hash, bytes)
        for first, second in (
            (("EVAL", COUNT), ("EVALSHA", count_hash.upper())),
            (("EVALSHA", count_hash), ("EVAL", COUNT)),
            (("EVAL_RO", READ), ("EVALSHA_RO", read_hash)),
            (("EVALSHA_RO", read_hash), ("EVAL", READ)),
            (("FCALL", "count"), ("FCALL", "COUNT")),
            (("FCALL_RO", "read"), ("FCALL_RO", "read")),
        ):
            line = self.send(REPLICA, (*first, 1, "runs", 6))
            self.cluster.advance(3)
            waiting = self.send(REPLICA, (*second, 1, "runs", 6))
            self.cluster.advance(2.2)
            self.assert_replies(waiting, "BUSY")
            self.assert_refused(ask(*second, 1, "runs", 6), "BUSY")
            self.assertIsInstance(line.answer(), int | bytes)
        self.assert_runs(3)

    def test_other_calls_run(self) -> None:
        """
        A call runs if it differs in the script, a key, an argument or the database.
        """
        for other, expected in (
            ([("EVAL_RO", f" {READ}", 1, "k", 6)], "b'old'"),
            ([("EVAL_RO", READ, 1, "other", 6)], "None"),
            ([("EVAL_RO", READ, 1, "k", 6, "more")], "b'old'"),
            ([("SELECT", 1), ("EVAL_RO", READ, 1, "k", 6)], "OK None"),
        ):
            self.send(PRIMARY, ("EVAL_RO", READ, 1, "k", 6))
            self.cluster.advance(5.2)
            line = self.send(REPLICA, *other)
            self.cluster.advance(7)
            self.assert_replies(line, expected)

    def test_pipeline(self) -> None:
        """The other commands of a pipeline run although its script is refused."""
        self.send(PROXY, count())
        self.cluster.advance(5)
        for number, at in enumerate((PRIMARY, PROXY)):
            line = self.send(at, ("INCR", "a"), count(), ("INCR", "b"))
            self.cluster.advance(0.5)
            self.assert_replies(line, f"{number + 1} BUSY {number + 1}")
        self.assert_runs(1)

    def test_transaction(self) -> None:
        """
        A transaction with an equal call is discarded at once, although its first key is
        locked.
        """
        transaction = ("MULTI",), ("INCR", "a"), count(), ("EXEC",)
        first = self.send(PROXY, *transaction)
        self.cluster.advance(4.5)
        early = self.send(REPLICA, *transaction)
        self.cluster.advance(0.7)
        late = self.send(PRIMARY, *transaction)
        self.cluster.advance(0.3)
        for line in early, late:
            self.assert_refused(
                line.received()[-1], "EXECABORT Transaction discarded because of: BUSY"
            )
        self.assert_runs(1)
        self.assertEqual(first.received()[-1], [1, 1])
        self.assert_everywhere("GET a", b"1")

    def test_short_script_of_a_slow_transaction(self) -> None:
        """Only the slow script of a transaction is refused, until its end."""
        short = "EVAL", READ, 1, "k"
        self.send(PROXY, ("MULTI",), short, count(6), count(4, "other"), ("EXEC",))
        self.cluster.advance(7)
        self.assertEqual(self.lines[REPLICA].ask(*short), b"old")
        self.assert_refused(self.lines[REPLICA].ask(*count(6)), "BUSY")

    def test_slow_commit(self) -> None:
        """A script runs until its client gets the reply."""
        long_writes = self.node(PRIMARY).requests.writing.long_writes
        attempt: Any = long_writes._attempt

        async def answer_late(*args: Any) -> Any:
            answer: Any = ensureDeferred(await attempt(*args))
            return deferLater(self.node(PRIMARY).runtime.clock, 4, lambda: answer)

        self.patch(long_writes, "_attempt", answer_late)
        for commands in [count(3)], [("MULTI",), count(3), ("INCR", "a"), ("EXEC",)]:
            self.send(PROXY, *commands)
            self.cluster.advance(5.1)
            self.assert_refused(self.lines[REPLICA].ask(*count(3)), "BUSY")
            self.cluster.advance(3)
        self.assert_runs(2)


class WaitingTests(SlowScriptCase):
    """Equal calls come before the first one has run for 5 s."""

    def test_refused_after_five_seconds(self) -> None:
        """Waiting calls are refused even if the first call ends a moment later."""
        first = self.send(PROXY, count(5))
        waiting = [self.send(PROXY, count(5))]
        for at, pause_s in (PRIMARY, 1), (REPLICA, 2), (PROXY, 1.8):
            self.cluster.advance(pause_s)
            waiting.append(self.send(at, count(5)))
        self.assertEqual([one.received() for one in waiting], [[]] * 4)
        self.assert_runs(1)
        replies = [" ".join(codes(one.received())) for one in (first, *waiting)]
        self.assertEqual(sorted(replies), ["1", *["BUSY"] * 4])

    def test_first_call_ends_sooner(self) -> None:
        """All calls run, one after the other, however long they wait."""
        for call, expected in (
            (count(4), ["1", "2", "3", "4"]),
            (("EVAL_RO", READ, 1, "k", 4), ["b'old'"] * 4),
        ):
            lines = [self.send(at, call) for at in range(4)]
            self.cluster.advance(18)
            replies = [reply for line in lines for reply in line.received()]
            self.assertEqual(sorted(codes(replies)), expected)

    def test_behind_a_locked_key(self) -> None:
        """The call reaches the primary only when the first one has ended."""
        pipeline = ("INCRBY", "runs", 0), count()
        self.send(PROXY, *pipeline)
        self.cluster.advance(5)
        lines = [self.send(at, *pipeline) for at in (PRIMARY, REPLICA)]
        self.assert_runs(1)
        for line in lines:
            self.assert_replies(line, "1 BUSY")

    def test_behind_a_blocked_pop(self) -> None:
        """A call that has waited for its own blocked pop runs, as in Redis."""
        line = self.send(REPLICA, ("BLPOP", "none", 7), count(6))
        self.send(PROXY, count(6))
        self.cluster.advance(3)
        self.assert_runs(2)
        self.assert_replies(line, "None 2")


class OwnCallTests(SlowScriptCase):
    """A call is not refused for itself, or for one that had ended."""

    def test_twice_in_a_pipeline(self) -> None:
        """Both calls of one connection run, as in Redis."""
        line = self.send(PROXY, count(6), count(6))
        self.cluster.advance(2)
        self.assert_runs(2)
        self.assert_replies(line, "1 2")

    def test_after_the_reply(self) -> None:
        """The next call may come on an older connection of the client's pool."""
        for number, at in enumerate((PROXY, PRIMARY, REPLICA), 1):
            self.assertEqual(self.lines[at].ask(*count(6), limit_s=7), number)
        self.assertEqual(self.long.ask("MULTI"), "OK")
        self.long.ask(*count(6))
        self.assertEqual(self.lines[PROXY].ask(*count(6), limit_s=7), 4)
        self.assertEqual(self.long.ask("EXEC", limit_s=7), [5])

    def test_retry_of_a_node(self) -> None:
        """A node's retry gets the result of its first request."""
        node = self.node(PROXY)
        try_replica = node.requests.routing.forwarder.try_replica

        async def twice(*args: Any) -> object:
            ensureDeferred(try_replica(*args))
            await deferLater(node.runtime.clock, 6)
            return await try_replica(*args)

        patch = self.patch(node.requests.routing.forwarder, "try_replica", twice)
        self.long.send(*count())
        self.cluster.advance(10)
        patch.restore()
        self.assert_replies(self.long, "1")
        self.assert_runs(1)
