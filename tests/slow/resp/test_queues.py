"""
Pops and blocked clients through closed connections, failovers and sites (R43, R44).
"""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.monkey import MonkeyPatcher

from tests.support.resp.order_case import FailoverCase
from tests.support.resp.queues import internal_keys, jobs
from tests.support.resp.redis_case import OneNodeCase
from tests.support.resp.sites_case import LOCAL_S, SitesCase
from twisted_kvs.commands import steps
from twisted_kvs.commands.sequences import sequence
from twisted_kvs.requests.queues import blocked, confirmations
from twisted_kvs.requests.steps import receipt_removal
from twisted_kvs.requests.steps.sending import Routing
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient


class QueueCase(FailoverCase):
    """Workers at the nodes of a cluster."""

    def block(self, at: int, command: str = "BLPOP q 0") -> SimulatedRedisClient:
        """Return a new client that waits."""
        line = self.connect(at)
        line.send(*command.split())
        self.cluster.advance(0.1)
        self.assertEqual(line.received(), [])
        return line

    def assert_served_in_order(self, workers: list[SimulatedRedisClient]) -> None:
        """Push a job for each worker, and check who gets which."""
        pushed = jobs("j", len(workers), 900)
        self.assertEqual(self.lines[3].ask("RPUSH", "q", *pushed), len(pushed))
        self.assertEqual(self.lines[3].ask("LLEN", "q"), 0)
        got = [line.answer(limit_s=0.05) for line in workers]
        self.assertEqual(got, [[b"q", job] for job in pushed])

    def assert_left(self, elements: list[bytes], key: str = "q") -> None:
        """Check a list after all unconfirmed pops were undone."""
        self.cluster.advance(8)
        self.assertEqual(self.connect(self.other).ask("LRANGE", key, 0, -1), elements)


class ClockTests(OneNodeCase):
    """A real clock goes on between two readings."""

    def test_the_timeout_falls_between_them(self) -> None:
        """The client gets nil, and no timer is set to the past."""
        runtime, readings = self.node(0).runtime, count()
        seconds, call_later = runtime.now, runtime.clock.callLater

        def checked(delay_s: float, *others: Any) -> Any:
            self.assertGreaterEqual(delay_s, 0)
            return call_later(delay_s, *others)

        object.__setattr__(runtime, "now", lambda: seconds() + next(readings) / 10_000)
        self.patch(runtime.clock, "callLater", checked)
        for tenths_of_ms in range(1, 80):
            self.assertIsNone(self.ask("BLPOP", "jobs", f"{tenths_of_ms / 9973}"))


class BlockingTests(QueueCase):
    """The clients of all nodes wait in one queue."""

    def test_order(self) -> None:
        """The longest waiting client gets the first job, and nothing stays behind."""
        workers = [self.block(at % 4) for at in range(8)]
        self.cluster.advance(12)
        self.assert_served_in_order(workers)
        self.assert_left([])
        self.assertEqual(internal_keys(self.node(0)), [])

    def test_a_failover(self) -> None:
        """Workers keep their order when the primary is killed."""
        workers = [self.block(at) for at in (3, self.other, 3, self.other)]
        self.simulation.injector.end(self.first)
        self.cluster.advance(6)
        self.assert_served_in_order(workers)

    def test_a_busy_primary(self) -> None:
        """A new client does not overtake those for which a request had no time."""
        workers = [self.block(3) for _ in range(4)]
        self.patch(steps, "REQUEST_US", 0)
        self.process(self.first).disk.delay_s = 0.05, 0.05
        self.lines[self.first].send("RPUSH", "q", *"abcd")
        self.block(self.other)
        self.cluster.advance(1)
        got = [line.received() for line in workers]
        self.assertEqual(got, [[[b"q", job.encode()]] for job in "abcd"])

    def test_an_outcome_goes_to_a_twin(self) -> None:
        """The worker fetches a job that another process of its name has received."""
        worker, node = self.block(3), self.node(3)
        twin = blocked.BlockedClients(
            replace(node.runtime, boot_id=1), node.requests.reading.settler
        )
        self.patch(node.blocked, "answer", twin.answer)
        self.lines[self.first].ask("RPUSH", "q", "a")
        self.assertEqual(worker.answer(limit_s=1.5), [b"q", b"a"])

    def test_the_last_try_fetches_an_outcome(self) -> None:
        """A job that a worker gets at its timeout is confirmed like any other."""
        self.patch(self.node(3).blocked, "wake_all", lambda: None)
        worker, node = self.block(3, "BLPOP q 0.5"), self.node(3)
        twin = blocked.BlockedClients(
            replace(node.runtime, boot_id=1), node.requests.reading.settler
        )
        self.patch(node.blocked, "answer", twin.answer)
        self.lines[self.first].ask("RPUSH", "q", "a")
        self.assertEqual(worker.answer(limit_s=0.5), [b"q", b"a"])
        self.assert_left([])

    def test_the_clock_goes_back(self) -> None:
        """
        A clock that is set back does not delay a new connection, for which the primary
        pulls.
        """
        self.lines[3].ask("RPUSH", "q", "a")
        self.connect(self.first).send("GET", "k")
        self.cluster.advance(0.0011)
        worker = self.connect(self.first)
        worker.send("BLPOP", "q", 0)
        self.cluster.advance(0.0011)
        self.cluster.set_skew(self.names[self.first], -60_000_000)
        self.assertEqual(worker.answer(limit_s=0.2), [b"q", b"a"])

    def test_a_timeout_and_a_closed_connection(self) -> None:
        """Neither client takes a later job."""
        patient, gone = self.block(3, "BRPOP q 0.5"), self.block(self.other)
        gone.hang_up()
        self.assertIsNone(patient.answer(limit_s=0.5))
        self.assert_served_in_order([self.block(3)])

    def test_input_behind_a_blocked_command(self) -> None:
        """The node reads on, or it would not notice that the client has closed."""
        line = self.block(3)
        line.send("ECHO", bytes(200_000))
        self.assertEqual(line.transport.producerState, "producing")

    def test_moves_wake_each_other(self) -> None:
        """One push passes through a chain of blocked clients."""
        last, first = self.block(3), self.block(1, "BLMOVE a q LEFT LEFT 0")
        self.lines[2].ask("RPUSH", "a", "x")
        self.assertEqual([first.answer(), last.answer()], [b"x", [b"q", b"x"]])

    def test_other_types(self) -> None:
        """Sorted sets and streams wake their readers, and no client of a list."""
        of_list, of_zset = self.block(3), self.block(3, "BZPOPMIN q 0")
        readers = [self.block(at, "XREAD BLOCK 0 STREAMS q $") for at in (0, 3)]
        self.lines[1].ask("ZADD", "q", 1, "m")
        self.assertEqual(of_zset.answer(), [b"q", b"m", b"1"])
        self.lines[1].ask("XADD", "q", "1-1", "f", "v")
        self.cluster.advance(2)
        for reader in readers:
            self.assertEqual(reader.answer(), [[b"q", [[b"1-1", [b"f", b"v"]]]]])
        self.assertEqual(of_list.received(), [])

    def test_several_keys(self) -> None:
        """A client is served from the key that a transaction fills first."""
        worker = self.block(3, "BLPOP p q 0")
        reader = self.block(3, "XREAD BLOCK 0 STREAMS s t $ $")
        for command in (
            *("MULTI", "RPUSH q a", "RPUSH p b"),
            *("XADD t 1 f v", "XADD s 1 f v", "EXEC"),
        ):
            self.lines[1].ask(*command.split())
        self.assertEqual(worker.answer(), [b"q", b"a"])
        self.assertEqual(reader.answer(), [[b"t", [[b"1-0", [b"f", b"v"]]]]])

    def test_a_long_pop(self) -> None:
        """A blocked client gets its elements also if the peers are warned first."""
        worker, pushed = self.block(3, "BLMPOP 0 1 q LEFT COUNT 900"), jobs("j", 900, 9)
        self.patch(sequence, "WALK_US", 200)
        self.assertEqual(self.lines[3].ask("RPUSH", "q", *pushed), 900)
        self.assertEqual(worker.answer(), [b"q", pushed])

    def test_the_limit(self) -> None:
        """A client beyond the limit is told so; CLIENT UNBLOCK makes room."""
        self.patch(blocked, "BLOCKED_MAX", 1)
        number = self.lines[3].ask("CLIENT", "ID")
        self.lines[3].send("BLPOP", "q", 0)
        self.assert_refused(self.connect(3).ask("BLPOP", "q", 0), "blocked clients")
        self.assertEqual(self.connect(3).ask("CLIENT", "UNBLOCK", str(number)), 1)
        self.assertIsNone(self.lines[3].answer())
        self.block(3)


class ReceiptTests(QueueCase):
    """A pop that no client gets is undone, and no other one."""

    def test_the_node_of_a_worker_dies(self) -> None:
        """The worker's jobs return to their places, including one that was moved."""
        self.block(3)
        self.block(3, "BLMOVE q busy LEFT LEFT 0")
        self.block(3, "BZPOPMIN z 0")
        self.simulation.injector.end(3)
        line = self.lines[self.first]
        replies = self.pipeline(
            line, "RPUSH q a b c", "ZADD z 1.5 m", "LLEN q", "ZCARD z"
        )
        self.assertEqual(replies, [3, 1, 1, 0])
        self.assert_left([b"a", b"b", b"c"])
        self.assertEqual(self.pipeline(line, "LLEN busy", "ZSCORE z m"), [0, b"1.5"])

    def test_a_busy_primary(self) -> None:
        """The primary puts a job back even if commands use up the time of each turn."""
        primary = self.node(self.first)
        beat = primary.requests.redis.redelivery.beat
        spent = MonkeyPatcher((primary.runtime.turn, "has_time", lambda: False))
        primary.workers.by_name["redelivery"].beat = lambda: spent.runWithPatches(beat)
        self.block(3)
        self.simulation.injector.end(3)
        self.lines[self.first].ask("RPUSH", "q", "a")
        self.assert_left([b"a"])

    def test_the_primary_dies_before_it_answers(self) -> None:
        """A transaction's pops are undone, and the emptied list keeps its TTL."""
        line = self.lines[self.first]
        self.pipeline(line, "RPUSH q a b", "EXPIRE q 100", "MULTI", "RPOP q", "RPOP q")
        line.send("EXEC")
        primary = self.node(self.first)
        self.cluster.advance(1, until=lambda: bool(internal_keys(primary)))
        self.assertEqual(line.received(), [])
        self.simulation.injector.restart(self.first)
        self.assert_left([b"a", b"b"])
        self.assertIn(self.lines[3].ask("TTL", "q"), range(80, 100))

    def test_a_connection_breaks_during_a_pop(self) -> None:
        """The element returns, also if a blocking pop had no need to wait."""
        self.lines[3].ask("RPUSH", "q", "a", "b")
        reset, closed = self.connect(3), self.connect(3)
        reset.send("LPOP", "q")
        closed.send("BRPOP", "q", 0)
        reset.hang_up()
        closed.hang_up()
        self.assert_left([b"a", b"b"])

    def test_a_client_ends_its_input(self) -> None:
        """
        A client that half-closes gets an element that is there, but not one for which
        it has waited.
        """
        self.lines[3].ask("RPUSH", "q", "a")
        line = self.connect(3)
        line.send("BLPOP", "q", 0)
        line.protocol.readConnectionLost()
        self.assertEqual(line.answer(), [b"q", b"a"])
        line = self.block(3)
        self.lines[self.first].send("RPUSH", "q", "b")
        line.protocol.readConnectionLost()
        self.assert_left([b"b"])
        self.assertEqual(line.received(), [])

    def test_a_long_pop(self) -> None:
        """The elements of several receipts return in their order."""
        pushed = jobs("j", 12_000, 10)
        self.lines[3].ask("RPUSH", "q", *pushed)
        gone, primary = self.connect(3), self.node(self.first)
        gone.send("LPOP", "q", len(pushed))
        self.cluster.advance(
            1, until=lambda: bool(primary.requests.redis.redelivery._seen_at)
        )
        gone.hang_up()
        self.assertEqual(self.lines[3].ask("LLEN", "q"), 0)
        self.assert_left(pushed)

    def test_a_late_confirmation(self) -> None:
        """The primary waits for a node that is slow to confirm."""
        self.patch(confirmations, "CONFIRM_S", 4.0)
        self.assertEqual(self.pipeline(self.lines[3], "RPUSH q a", "LPOP q"), [1, b"a"])
        self.assert_left([])

    def test_a_confirmation_behind_a_backlog(self) -> None:
        """
        The primary waits for a confirmation that the client's node has stored itself.
        """
        own = self.node(self.other)
        self.hold_pushes(self.other)
        held = self.patch(own.replication.delta_sender, "make", lambda *_, **__: None)
        self.lines[self.first].ask("RPUSH", "q", "a")
        self.assertEqual(self.lines[self.other].ask("LPOP", "q"), b"a")
        # As when the primary is too slow to take the confirmation.
        local = self.patch(
            receipt_removal,
            "Routing",
            lambda needs, **_: Routing(needs=needs, ordered=False),
        )
        self.cluster.advance(0.5)
        local.restore()
        self.cluster.advance(5)
        held.restore()
        self.assert_left([])

    def test_an_early_confirmation(self) -> None:
        """A confirmation counts even if it reaches a replica before the pop does."""
        for at in {*range(4)} - {self.other}:
            self.simulation.injector.cut(self.other, at)
        self.cluster.advance(5)
        own, far = (self.node(at).confirmations for at in (3, self.other))
        self.patch(own, "confirm", far.confirm)
        self.lines[3].ask("RPUSH", "q", "a")
        self.assertEqual(self.lines[3].ask("LPOP", "q"), b"a")
        self.pause("redelivery", self.node(self.first))
        self.cluster.advance(2)
        self.simulation.injector.heal()
        self.assert_left([])
        self.assertEqual(internal_keys(self.node(self.first)), [])

    def test_a_removed_node(self) -> None:
        """A node confirms its last pops after its removal, so it can be stopped."""
        self.assertEqual(self.pipeline(self.lines[3], "RPUSH q a", "LPOP q"), [1, b"a"])
        self.simulation.injector.view(3, 3)
        self.simulation.injector.stop(3)
        self.assert_left([])

    def test_an_orderly_stop(self) -> None:
        """A node confirms its last pops, and disconnects its blocked clients."""
        for at in (3, self.first):
            self.ports[self.node(at)] = self.process(at).ports.redis
            worker = self.block(at, "BLPOP none 0")
            self.lines[at].ask("RPUSH", "q", "a")
            self.assertEqual(self.lines[at].ask("LPOP", "q"), b"a")
            self.simulation.injector.stop(at)
            self.assertEqual((worker.closed, worker.received()), (True, []))
            self.assert_left([])

    def test_a_stop_behind_a_slow_confirmation(self) -> None:
        """The last confirmation waits for no earlier one, as to a distant primary."""
        line, own = self.lines[3], self.node(3).confirmations
        never: Deferred[None] = Deferred()
        stalled = self.patch(own, "_remove", lambda *_: never)
        self.assertEqual(self.pipeline(line, "RPUSH q a b", "LPOP q"), [2, b"a"])
        self.cluster.advance(0.2)
        stalled.restore()
        self.assertEqual(line.ask("LPOP", "q"), b"b")
        self.simulation.injector.stop(3)
        self.assert_left([])


class SitesTests(SitesCase):
    """Pushes stay at their site, and pops are decided in one place."""

    def test_no_element_twice(self) -> None:
        """
        Commands, scripts, and transactions that read and trim all get each element only
        once.
        """
        self.spread("aabb", 80)
        self.lines[0].ask("RPUSH", "q", *range(60))
        self.cluster.advance(1)
        script = "EVAL return(redis.call('LPOP','q')) 0"
        commands = "LPOP q", script, "MULTI", "LINDEX q 0", "LTRIM q 1 -1", "EXEC"
        _, replies = self.run_all(commands, 1.5)
        got = [one[0] if isinstance(one, list) else one for one in replies]
        self.assertCountEqual([int(n) for n in got if isinstance(n, bytes)], range(60))

    def test_a_push_that_is_not_committed(self) -> None:
        """A new client does not take the element from a client that has waited."""
        self.spread("ab", 80)
        at = int(self.node(1).primary_order.is_primary)
        early, late = self.lines[at], self.connect(at)
        early.send("BLPOP", "q", 0)
        self.cluster.advance(0.7)
        self.cluster.disks[self.names[at]].delay_s = 0.2, 0.2
        self.lines[1 - at].ask("RPUSH", "q", "x")
        self.cluster.advance(0.06)
        late.send("BLPOP", "q", 0)
        self.assertEqual(early.answer(), [b"q", b"x"])

    def test_pushes_are_local(self) -> None:
        """A worker at either site gets the job of either site."""
        self.spread("ab", 80)
        for producer, worker in (self.lines, self.lines[::-1]):
            worker.send("BLPOP", "q", 0)
            self.cluster.advance(0.3)
            self.assertEqual(producer.ask("RPUSH", "q", "x", limit_s=LOCAL_S), 1)
            self.assertEqual(worker.answer(limit_s=0.2), [b"q", b"x"])


class GroupCommitTests(OneNodeCase):
    """A commit waits for as many writes as were in progress."""

    def test_no_write_stays_counted(self) -> None:
        """Finished jobs do not make later commits wait."""
        for job in range(5):
            self.ask("LPUSH", "q", job)
            self.assertEqual(self.ask("RPOP", "q"), b"%d" % job)
        self.cluster.advance(1)
        self.assertEqual(self.node(0).committer.waiting, 0)
