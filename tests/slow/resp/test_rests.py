"""A step that a silent primary may have run is never sent as a new one (R33)."""

from __future__ import annotations

from collections.abc import Callable
from itertools import product
from typing import Any

from twisted.internet.defer import Deferred

from tests.support.resp.order_case import FailoverCase
from twisted_kvs.commands import steps
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.keyspace.receipts import MustLeaveSite
from twisted_kvs.commands.meter import REQUEST_US, RunLong
from twisted_kvs.core.errors import CapReached, Overloaded
from twisted_kvs.core.messages.requests import Step
from twisted_kvs.core.pages.tree import NotReady
from twisted_kvs.core.settings import PageSize
from twisted_kvs.eviction.evictor import Evictor
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)

RUN = steps._run


class RestTests(FailoverCase):
    """The primary runs a request of the proxy's clients, and is cut off."""

    def lose_answer(self, *pipelines: list[str]) -> list[SimulatedRedisClient]:
        """Send each pipeline on a connection of its own, all in one request."""
        lines, primary = [self.connect(3) for _ in pipelines], self.node(self.first)
        for line in lines:
            line.ask("GET", "k")
        before = primary.replica.durable.vv
        self.hold_pushes(self.first)
        mute = self.patch(
            primary.replication.pushes, "acknowledged", lambda _: Deferred()
        )
        for line, commands in zip(lines, pipelines, strict=True):
            line.write(b"".join([encode_command(*one.split()) for one in commands]))
        self.cluster.advance(0.1, until=lambda: primary.replica.durable.vv != before)
        self.simulation.injector.partition(1 << self.first)
        mute.restore()
        return lines

    def hinder(self, error: Exception, applies: Callable[[Step], bool]) -> None:
        """Let replicas meet an obstacle in some steps."""

        def run(step: Step, keyspace: Keyspace, *others: Any) -> object:
            is_possible = not (isinstance(error, RunLong) and keyspace.meter.pause)
            if is_possible and applies(step):
                raise error
            return RUN(step, keyspace, *others)

        self.patch(steps, "_run", run)

    def hinder_each_twice(self, error: Exception) -> None:
        met = list[object]()

        def applies(step: Step) -> bool:
            met.append(step.commands)
            return met.count(step.commands) <= 2

        self.hinder(error, applies)

    def after_heal(self, *commands: str) -> list[object]:
        self.patch(steps, "_run", RUN)
        self.simulation.injector.heal()
        self.cluster.advance(5)
        return self.pipeline(self.lines[3], *commands)

    def test_whatever_the_reason(self) -> None:
        """Increments get UNKNOWN and count once; the other steps run."""
        commands = ["INCR a", "SADD s x", "INCR b", "HSET h f v"]
        reasons = NotReady("indexing"), RunLong(), MustLeaveSite(), None
        for reason, is_shared in product(reasons, (False, True)):
            self.begin()
            pipelines = [[one] for one in commands] if is_shared else [commands]
            lines = self.lose_answer(*pipelines)
            one_each = self.patch(steps, "REQUEST_US", -1)
            if reason is not None:
                self.hinder_each_twice(reason)
            self.cluster.advance(7)
            one_each.restore()
            a, added, b, fields = [one for line in lines for one in line.received()]
            found = self.after_heal("MGET a b")
            self.assertEqual(found, [[b"1", b"1"]], (reason, is_shared))
            self.assertEqual((added, fields), (1, 1))
            for reply in a, b:
                self.assert_refused(reply, "UNKNOWN")

    def test_transactions(self) -> None:
        """Each transaction of a pipeline counts once; one that may run twice runs."""
        commands = "INCR a", "SET k 1", "INCR b", "SADD s x"
        for work_us in REQUEST_US, -1:
            self.begin()
            [line] = self.lose_answer(
                [word for one in commands for word in ("MULTI", one, "DEL d", "EXEC")]
            )
            limit = self.patch(steps, "REQUEST_US", work_us)
            self.cluster.advance(7)
            limit.restore()
            a, written, b, added = line.received()[3::4]
            self.assertEqual(self.after_heal("MGET a b k"), [[b"1"] * 3])
            self.assertEqual((written, added), (["OK", 0], [1, 0]))
            for reply in a, b:
                self.assert_refused(reply, "UNKNOWN")

    def test_a_missing_summary(self) -> None:
        """The next primary must first count a large hash."""
        self.begin(page_size=PageSize(items=2, summarized=2))
        self.lines[3].ask("HSET", "h", *range(60))
        self.assertEqual(self.lines[3].ask("HLEN", "h"), 30)
        for at in {0, 1, 2} - {self.first}:
            self.node(at).replica.antichains.summaries.clear()
            self.patch(
                self.node(at).requests.writing.summarizer,
                "_is_primary_or_next",
                lambda: False,
            )
        [line] = self.lose_answer(["MULTI", "HLEN h", "INCRBY n 100", "EXEC"])
        self.cluster.advance(7)
        self.assert_refused(line.received()[-1], "UNKNOWN")
        self.assertEqual(self.after_heal("GET n"), [b"100"])

    def test_the_first_try_arrives_meanwhile(self) -> None:
        """A step that has had to wait gets the reply of its first run."""
        [line] = self.lose_answer(["SETNX lock me", "APPEND text a", "INCR n"])
        self.hinder(NotReady("indexing"), lambda step: step.commands[0][0] == b"append")
        replica = self.node(self.other).replica
        self.cluster.advance(5, until=lambda: replica.has_value("lock"))
        self.simulation.injector.heal()
        self.cluster.advance(3)
        self.assertEqual(line.received(), [1, 1, 1])
        self.assertEqual(self.after_heal("MGET text n"), [[b"a", b"1"]])

    def test_a_refusal_of_the_repeat(self) -> None:
        """The client is not told to try again: the first try has written."""
        [line] = self.lose_answer(["APPEND text a"])
        self.hinder(Overloaded("nothing was written"), lambda _: True)
        self.assert_refused(line.answer(limit_s=7), "UNKNOWN")

    def test_a_condition_that_no_longer_holds(self) -> None:
        """Neither the nil of EXEC nor a script's error denies what has counted."""
        script = "assert(not(redis.call('get','w')));redis.call('incr','n')"
        for commands in ["WATCH w", "MULTI", "INCR n", "EXEC"], [f"EVAL {script} 0"]:
            self.begin()
            [line] = self.lose_answer(commands)
            self.lines[self.other].ask("SET", "w", 1, limit_s=7)
            self.cluster.advance(7)
            self.assert_refused(line.received()[-1], "UNKNOWN")
            self.assertEqual(self.after_heal("GET n"), [b"1"])

    def test_a_plain_write_at_the_cap(self) -> None:
        """OOM would say that nothing was written."""
        [line] = self.lose_answer(["SET a 1"])
        self.patch(Evictor, "refuses", True)
        for node in self.nodes():
            self.patch(node.eviction.evictor, "refusal", lambda: CapReached("full"))
        self.assert_refused(line.answer(limit_s=7), "UNKNOWN")

    def test_a_first_try_that_is_known(self) -> None:
        """The steps that it has left over have not run, so they do now."""
        self.patch(steps, "REQUEST_US", -1)
        self.patch(
            self.node(self.first).replication.pushes,
            "acknowledged",
            lambda _: Deferred(),
        )
        self.lines[3].write(encode_command("INCR", "n") * 3)
        self.cluster.advance(0.1)
        self.simulation.injector.partition(1 << self.first)
        self.cluster.advance(7)
        self.assertEqual(self.lines[3].received(), [1, 2, 3])

    def test_a_step_that_is_never_ready(self) -> None:
        """The wait has a limit, and the steps before it keep their replies."""
        self.begin(redis_wait_s=6.0)
        [line] = self.lose_answer(["SADD s x", "HSET h f v"])
        self.hinder(NotReady("indexing"), lambda step: step.commands[0][0] == b"hset")
        self.cluster.advance(7)
        added, fields = line.received()
        self.assertEqual(added, 1)
        self.assert_refused(fields, "UNKNOWN")
