"""Redis commands while the primary changes, is slow or is silent (R30, R33, R38)."""

from __future__ import annotations

from typing import Any, NoReturn

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.monkey import MonkeyPatcher

from tests.support.resp.order_case import NODES, FailoverCase
from twisted_kvs.core.errors import Unanswered
from twisted_kvs.core.messages.peer import Refused
from twisted_kvs.simulation.world.cluster import STOPPED_S
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)


class HandoverTests(FailoverCase):
    """In a whole network there is one primary, and it has all earlier writes."""

    def stop(self, at: int, *, drains: bool = False) -> Deferred[None]:
        self.simulation.testbed.timeline.stops(self.process(at))
        return self.cluster.stop(self.process(at), drains=drains)

    def test_a_stop(self) -> None:
        """No increment is lost, doubled or refused while the primary stops."""
        self.count_during(lambda: self.stop(self.first), without=self.first)
        self.assertNotIn(self.first, self.primaries())

    def test_a_removal(self) -> None:
        """
        No increment is lost, doubled or refused while another node removes the primary.
        """
        change_view, name = (
            self.simulation.testbed.timeline.change_view,
            self.names[self.first],
        )
        self.count_during(
            lambda: change_view(self.node(3), "remove", name), without=self.first
        )
        self.assertNotIn(self.first, self.primaries())

    def test_a_move(self) -> None:
        """
        No increment is lost, doubled or refused while the primary becomes a proxy, not
        even one of its own clients.
        """
        change_view, name = (
            self.simulation.testbed.timeline.change_view,
            self.names[self.first],
        )
        self.count_during(lambda: change_view(self.node(3), "last", name), without=-1)
        self.assertNotIn(self.first, self.primaries())

    def test_writes_that_no_push_has_brought(self) -> None:
        """The port stays open until the successor has the last writes."""
        self.hold_pushes(self.first)
        self.assertEqual(self.lines[self.first].ask("SETNX", "lock", "one"), 1)
        self.cluster.wait(self.stop(self.first), limit_s=STOPPED_S)
        self.simulation.injector.end(self.first)
        self.assertEqual(self.lines[3].ask("SETNX", "lock", "two"), 0)

    def test_writes_that_only_a_removed_primary_has(self) -> None:
        """
        The successor asks a removed primary for its writes, although that node has
        stepped down.
        """
        self.hold_pushes(self.first)
        self.assertEqual(self.lines[self.first].ask("SETNX", "lock", "one"), 1)
        self.change_view(self.first, "remove", self.names[self.first], force=True)
        self.assertEqual(self.lines[self.other].ask("SETNX", "lock", "two"), 0)

    def test_the_drain(self) -> None:
        """A node that drains has stepped down, and still serves its clients."""
        self.stop(self.first, drains=True)
        self.cluster.advance(0.1)
        self.assertEqual(self.lines[self.first].ask("SETNX", "lock", "one"), 1)
        [primary] = self.primaries()
        self.assertNotEqual(primary, self.first)

    def test_a_write_that_has_waited_at_a_busy_primary(self) -> None:
        """The time at a busy primary does not shorten the wait for the next one."""
        turn, line = self.node(self.first).runtime.turn, self.lines[self.first]
        line.send("DEL", "k")
        turn.hold()
        self.cluster.advance(1)
        self.cluster.pause(self.process(3))  # The takeover needs its consent.
        self.stop(self.first, drains=True)
        turn.release()
        self.cluster.advance(0.3)
        self.assertEqual((self.primaries(), line.received()), ([], []))
        self.cluster.resume(self.process(3))
        self.assertEqual(line.answer(), 0)

    def test_all_replicas_drain(self) -> None:
        """If all are told to stop at once, one of them is the primary meanwhile."""
        self.count_during(
            lambda: [self.stop(at, drains=True) for at in range(3)], without=-1
        )
        self.assertEqual(len(self.primaries()), 1)

    def test_the_only_replica_drains(self) -> None:
        """The only replica stays the primary until its port closes."""
        self.begin(k=1)
        self.stop(0, drains=True)
        self.cluster.advance(0.8)
        self.assertEqual(self.lines[3].ask("SETNX", "lock", "one", limit_s=0.1), 1)

    def test_one_link_is_cut(self) -> None:
        """A node that cannot reach the primary goes through a replica that does."""
        successor = self.names.index(self.node(3).primary_order.queue()[1])
        for at in successor, 3:
            self.cluster.network.cut(self.names[self.first], self.names[at])
        self.cluster.advance(8)
        self.count_during(lambda: None, without=-1)
        self.assertEqual(self.primaries(), [self.first])

    def test_no_member_reaches_the_primary(self) -> None:
        """
        A command succeeds although the unreachable primary still sends messages, and so
        is not believed dead.
        """
        for at in set(NODES) - {self.first}:
            self.simulation.injector.cut_one_way(at, self.first)
        self.assertEqual(self.lines[3].ask("SETNX", "lock", "one", limit_s=7), 1)


class SlownessTests(FailoverCase):
    """A Redis client waits for a slow node; an HTTP client does not."""

    def test_a_slow_disk_of_the_primary(self) -> None:
        """Commands of all kinds and at all nodes get their replies, in one order."""
        self.cluster.disks[self.names[self.first]].delay_s = 2.5, 2.5
        for at, line in enumerate(self.lines):
            commands = ("SET", at, "v"), ("INCR", "n"), ("SETNX", "lock", at)
            line.write(b"".join([encode_command(*one) for one in commands]))
        self.cluster.advance(2)
        self.assertEqual([line.received() for line in self.lines], [[]] * 4)
        self.cluster.advance(15)
        sets, counts, locks = zip(
            *[line.received() for line in self.lines], strict=True
        )
        self.assertEqual(sets, ("OK",) * 4)
        self.assertCountEqual(counts, (1, 2, 3, 4))
        self.assertCountEqual(locks, (1, 0, 0, 0))
        writers = {
            a.partition("#")[0] for a in self.node(self.other).replica.durable.vv
        }
        self.assertEqual(writers, {self.names[self.first]})

    def test_a_plain_write_waits_for_a_slow_disk(self) -> None:
        """The primary confirms that it works on it, so it is not sent again."""
        self.cluster.disks[self.names[self.first]].delay_s = 4.5, 4.5
        forwarded, tries = self.node(self.first).from_peers.forwarded, []
        answer = forwarded.answer

        def counting(*args: Any) -> Any:
            tries.append(args)
            return answer(*args)

        self.patch(forwarded, "answer", counting)
        self.lines[3].send("SET", "k", "v")
        self.cluster.advance(2)
        self.assertEqual(self.lines[3].received(), [])
        self.cluster.advance(9)
        self.assertEqual((self.lines[3].received(), len(tries)), (["OK"], 1))

    def test_a_disk_that_hangs(self) -> None:
        """The wait has a limit, even without a failover."""
        self.keep_stalled_primary()
        self.begin(redis_wait_s=3.0)
        self.cluster.disks[self.names[self.first]].delay_s = 100, 100
        for at in self.first, 3:
            reply = self.lines[at].ask("SETNX", at, "v", limit_s=3.2)
            self.assert_refused(reply, "UNKNOWN")
            self.assertNotIn("Idempotency", str(reply))

    def test_overloaded_replicas_beside_a_silent_primary(self) -> None:
        """A proxy asks them again instead of passing on their refusal."""
        self.lines[3].ask("SET", "k", "v")
        self.cluster.advance(0.1)
        self.simulation.injector.partition(1 << self.first)

        async def refuse(*_: object) -> Refused:
            return Refused(503, "overloaded")

        others = [self.node(at).from_peers.forwarded for at in {0, 1, 2} - {self.first}]
        patches = [self.patch(one, "answer", refuse) for one in others]
        lines = self.connect(3), self.connect(3)
        lines[0].send("GET", "k")
        lines[1].send("EXPIRE", "k", 100)
        self.cluster.advance(1.5)
        for patch in patches:
            patch.restore()
        self.assertEqual([line.answer() for line in lines], [b"v", 1])

    def refuse_late(self, after_s: float) -> MonkeyPatcher:
        """Let the primary hold forwarded commands, and then deny that it is one."""

        async def refuse(*_: object) -> Refused:
            await deferLater(self.cluster.clock, after_s)
            return Refused(421, "not the primary any more")

        forwarded = self.node(self.first).from_peers.forwarded
        patch: MonkeyPatcher = self.patch(forwarded, "answer", refuse)
        return patch

    def test_late_refusals_of_an_idle_primary(self) -> None:
        """Late refusals do not prolong the 12 s that a command waits for a primary."""
        self.refuse_late(0.5)
        self.lines[3].send("SETNX", "k", "v")
        self.cluster.advance(12)
        replies = self.lines[3].received()
        self.assertEqual(len(replies), 1)
        self.assert_refused(replies[0], "TRYAGAIN")

    def test_late_refusals_of_a_busy_primary(self) -> None:
        """The time at a busy node does not count as a wait for the next primary."""
        patch = self.refuse_late(2.5)
        self.lines[3].send("INCR", "n")
        self.cluster.advance(14)
        patch.restore()
        self.cluster.advance(3)
        self.assertEqual(self.lines[3].received(), [1])

    def test_a_short_pause(self) -> None:
        """No other replica decides meanwhile."""
        self.simulation.injector.pause(self.first, 900)
        self.assertEqual(self.lines[3].ask("INCR", "n"), 1)
        self.assertEqual(self.primaries(), [self.first])


class RepeatTests(FailoverCase):
    """The primary dies with a command that it has not answered."""

    def die_with(self, *commands: str, is_pushed: bool = False) -> SimulatedRedisClient:
        """Kill the primary when it has stored commands of the proxy's client."""
        line, replica = self.lines[3], self.node(self.first).replica
        before = replica.durable.vv
        if is_pushed:
            replica = self.node(self.other).replica
        else:
            self.hold_pushes(self.first)
        self.patch(
            self.node(self.first).replication.pushes,
            "acknowledged",
            lambda _: Deferred(),
        )
        line.write(b"".join([encode_command(*one.split()) for one in commands]))
        self.cluster.advance(0.1, until=lambda: replica.durable.vv != before)
        self.simulation.injector.kill(self.first)
        return line

    def test_what_cannot_count_twice(self) -> None:
        """The next primary runs a command that is safe to repeat."""
        line = self.die_with("SETNX lock me", "SADD set a", "HSET hash f v")
        self.cluster.advance(0.5)
        self.assertEqual(line.received(), [1, 1, 1])

    def test_what_can(self) -> None:
        """
        Only commands that could count twice get UNKNOWN.  They count once when the
        primary returns.
        """
        self.lines[3].ask("SADD", "set", "a", "b")
        self.cluster.advance(0.1)
        line = self.die_with("INCR n", "SPOP set", "ZADD z INCR 1 a", "SETNX lock me")
        self.cluster.advance(0.5)
        *counting, lock = line.received()
        self.assertEqual((len(counting), lock), (3, 1))
        for reply in counting:
            self.assert_refused(reply, "UNKNOWN")
        self.simulation.injector.start(self.first)
        self.cluster.advance(3)
        replies = self.pipeline(line, "GET n", "SCARD set", "ZSCORE z a")
        self.assertEqual(replies, [b"1", 1, b"1"])

    def test_a_write_that_the_next_primary_has(self) -> None:
        """The next primary knows the reply, even that of an increment."""
        line = self.die_with("INCR n", "SETNX lock me", is_pushed=True)
        self.cluster.advance(0.5)
        self.assertEqual(line.received(), [1, 1])
        self.assertEqual(line.ask("GET", "n"), b"1")

    def test_a_long_reply_that_the_next_primary_has(self) -> None:
        """A worker gets the job that its transaction has taken, as it is gone now."""
        job = b"j" * 5000
        self.lines[3].ask("HSET", "jobs", "1", job)
        self.cluster.advance(0.1)
        taking = "MULTI", "HGET jobs 1", "HDEL jobs 1", "LPOP ids", "EXEC"
        line = self.die_with(*taking, is_pushed=True)
        self.cluster.advance(0.5)
        self.assertEqual(line.received()[-1], [job, 1, None])

    def test_a_restart_forgets_the_first_try(self) -> None:
        """The client must not hear that another one holds its own lock."""
        line = self.die_with("SETNX lock me")
        self.cluster.pause(self.process(3))
        self.simulation.injector.start(self.first)
        self.cluster.advance(0.9)
        self.cluster.resume(self.process(3))
        self.assert_refused(line.answer(), "UNKNOWN")

    def test_the_next_primary_gets_the_write_without_its_id(self) -> None:
        """
        The old primary has restarted in between.  The client must not hear that another
        one holds its own lock.
        """
        line = self.die_with("SETNX lock me")
        self.cluster.pause(self.process(3))
        self.simulation.injector.start(self.first)
        store = self.node(self.other).replica
        self.cluster.advance(2, until=lambda: store.has_value("lock"))
        self.simulation.injector.kill(self.first)
        self.cluster.resume(self.process(3))
        self.assert_refused(line.answer(), "UNKNOWN")
        self.assertEqual(self.primaries(), [self.other])
        self.assertEqual(line.ask("GET", "lock"), b"me")

    def test_the_asked_node_is_removed_meanwhile(self) -> None:
        """The client gets UNKNOWN, because its increment may have counted."""
        node = self.node(3)

        async def lose(*_: object) -> NoReturn:
            self.simulation.injector.view(3, 3)
            raise Unanswered("no answer")

        self.patch(node.requests.routing.forwarder, "ask", lose)
        self.assert_refused(self.lines[3].ask("INCR", "n", limit_s=12), "UNKNOWN")

    def test_a_silent_death(self) -> None:
        """The command runs at the next primary when the first one is believed dead."""
        self.lines[3].send("SETNX", "lock", "me")
        self.cluster.advance(0.1, until=lambda: not self.node(self.first).replica.idle)
        self.simulation.injector.partition(1 << self.first)
        self.assertEqual(self.lines[3].answer(limit_s=5), 1)

    def test_a_client_that_has_left(self) -> None:
        """The command of a client that has closed runs at the next primary."""
        self.simulation.injector.partition(1 << self.first)
        self.lines[3].send("GETSET", "k", "sent")
        self.cluster.advance(1.5)
        self.lines[3].hang_up()
        self.cluster.advance(6)
        self.assertEqual(self.lines[self.other].ask("GET", "k"), b"sent")
