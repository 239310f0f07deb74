"""R8: writes that are pushed while their node commits them."""

from __future__ import annotations

from tests.support.protocol.speculation_case import SpeculationCase
from tests.support.resp.early_case import EarlyCase
from twisted_kvs.core.messages.peer import Refused, SpeculativePush
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.replication.pushes import receiver
from twisted_kvs.simulation.world import disk
from twisted_kvs.web.answers import Answers


class HealthyTests(SpeculationCase):
    """No commit fails."""

    def test_two_disks_at_once(self) -> None:
        """The client waits for both, and each replica gets the write once."""
        for own_s, other_s in (0.04, 0.03), (0.02, 0.04):
            self.slow_down(0, seconds=own_s)
            self.slow_down(1, 2, seconds=other_s)
            self.lines[0].send("SET", "k", str(own_s))
            self.cluster.advance(0.038)
            self.assertEqual(self.lines[0].received(), [])
            self.assertEqual(self.lines[0].answer(limit_s=0.015), "OK")
            self.cluster.advance(0.15)
        self.assertEqual(len(self.pushes), 4)

    def test_the_fastest_replica_drains(self) -> None:
        """Another one gets the push, so the client still waits only once."""
        self.node(2).primary_order.resign(may_return=True)
        self.cluster.advance(1.5)
        self.node(0).replication.pushes._fastest = self.names[2]
        self.slow_down(0, 1, 2)
        self.lines[0].send("SET", "k", "new")
        self.cluster.advance(0.06)
        self.assertEqual(self.lines[0].received(), ["OK"])

    def test_declined(self) -> None:
        """A replica with other writes gets the write again, before the answer."""
        self.hold_pushes(1)
        self.hold_pushes(2)
        for at in 1, 2:
            Answers(self.node(at)).put(f"other{at}", b"1", EMPTY_PAYLOAD)
        self.assertEqual(self.lines[0].ask("SET", "k", "new", limit_s=0.03), "OK")
        [push] = self.speculative()
        self.assertGreater(
            self.node(0).replication.replica_set.copies(push.versions[0].dot), 1
        )

    def test_a_past_that_is_not_durable(self) -> None:
        """A write stays if it comes after a peer's write in the same commit."""
        self.slow_down(0)
        self.lines[0].send("SET", "a", 1)
        self.cluster.advance(0.01)
        for at in 1, 0:
            Answers(self.node(at)).put(f"b{at}", b"1", EMPTY_PAYLOAD)
            self.cluster.advance(0.012)
        self.cluster.advance(0.3)
        self.assertNotIn("b0", [one.versions[0].key for one in self.speculative()])

    def test_ids_and_majority_keys(self) -> None:
        """Writes of ids and majority keys are pushed only after their commit."""
        for command in "INCR id", "XADD s * a 1", "SET lock 1 NX":
            self.lines[0].ask(*command.split())
            self.cluster.advance(0.3)
        self.assertEqual((len(self.pushes), self.speculative()), (6, []))


class ReadTests(SpeculationCase):
    """Node 1 could store a write long before the primary."""

    def write_slowly(self) -> None:
        writer = self.connect(1)
        writer.ask("GET", "k")
        self.slow_down(0, seconds=0.6)
        writer.send("SET", "k", "new")
        self.cluster.advance(0.02)

    def test_no_wait(self) -> None:
        """Reads that have not seen the write do not wait for the primary's disk."""
        self.write_slowly()
        self.assertEqual(self.lines[1].ask("GET", "k", limit_s=0.05), b"old")
        self.assertEqual(self.lines[1].ask("MGET", "a", "b", limit_s=0.05), [None] * 2)

    def test_a_session_does_not_go_back(self) -> None:
        """The clients of a node share what one of them has read there."""
        local = self.connect(1)
        local.ask("READONLY")
        local.ask("GET", "k")
        self.write_slowly()
        self.assertEqual(local.ask("GET", "k"), b"new")
        self.assertEqual(self.lines[1].ask("GET", "k"), b"new")

    def test_a_notification(self) -> None:
        """The subscriber of a notification finds the change at any node."""
        listener = self.connect(1)
        listener.ask("SUBSCRIBE", "__keyspace@0__:k")
        self.cluster.advance(1)
        self.write_slowly()
        listener.answer()
        self.assertEqual(self.lines[0].ask("GET", "k"), b"new")


class CrashTests(SpeculationCase):
    """The sender dies before its commit."""

    def crash_during(self, *command: str | int) -> None:
        self.slow_down(0)
        self.lines[0].send(*command)
        self.cluster.advance(0.02)
        self.process(0).disk.crash()  # Else chance would decide about the commit.
        self.simulation.injector.restart(0)
        self.cluster.advance(6)

    def test_the_write_comes_back(self) -> None:
        """An increment that survives the crash counts once."""
        self.crash_during("INCR", "n")
        self.assertEqual(self.connect(0).ask("INCR", "n"), 2)

    def test_a_late_push(self) -> None:
        """A renewal does not bring back a key whose delete was compacted meanwhile."""
        self.hold_back()
        self.crash_during("EXPIRE", "k", 1000)
        push = self.pushes[0]
        self.assertEqual(self.connect(1).ask("DEL", "k"), 1)
        self.cluster.advance(12)
        self.assertEqual(self.process(1).disk.rows(), [])
        self.deliver(push, 1)
        self.assertEqual(self.process(1).disk.rows(), [])


class FullDiskTests(SpeculationCase):
    """The sender's commit fails."""

    def setUp(self) -> None:
        super().setUp()
        self.simulation.injector.full(0, True)

    def test_the_write_counts_once(self) -> None:
        """The write is acknowledged, and has two copies."""
        self.assertEqual(self.lines[3].ask("INCR", "n"), 1)
        dot = self.pushes[0].versions[0].dot
        self.assertEqual(self.simulation.testbed.monitor.promises.copies(dot), 2)
        self.assertEqual(self.everywhere("INCR", "n"), [2, 3, 4, 5])

    def test_one_holder_of_a_lock(self) -> None:
        """The next primary has the decision, although its disk is slow."""
        self.slow_down(1, 2)
        self.lines[0].send("SETNX", "mutex", "one")
        self.cluster.advance(0.01)
        self.assertEqual(self.lines[1].ask("SETNX", "mutex", "two"), 0)
        self.assertEqual(self.lines[0].answer(), 1)

    def test_room_before_the_rollback(self) -> None:
        """The primary loses its role, although its very next commit succeeds."""
        self.slow_down(1, 2, seconds=1.2)
        self.lines[0].send("SETNX", "mutex", "one")
        self.cluster.advance(0.02)
        self.simulation.injector.full(0, False)
        self.slow_down(1, 2, seconds=0.001)
        self.assertEqual(self.lines[0].answer(limit_s=2), 1)
        self.cluster.advance(0.01)
        self.assertEqual(self.lines[3].ask("SETNX", "mutex", "two"), 0)

    def test_no_disk_has_room(self) -> None:
        """The write is refused, and exists nowhere."""
        for at in 1, 2:
            self.simulation.injector.full(at, True)
        self.assert_refused(self.lines[0].ask("INCR", "n", limit_s=15), "MISCONF")
        for at in range(3):
            self.simulation.injector.full(at, False)
        self.cluster.advance(5)
        self.assertEqual(self.lines[0].ask("INCR", "n"), 1)

    def test_no_answer(self) -> None:
        """The command is not run again, since its push may yet arrive."""
        self.hold_back()
        self.assert_refused(self.lines[3].ask("INCR", "n", limit_s=3), "UNKNOWN")
        self.deliver(self.pushes[0], 1)
        self.cluster.advance(3)
        self.assertEqual(self.lines[3].ask("GET", "n"), b"1")

    def test_the_only_copy_is_cut_off(self) -> None:
        """Only node 2 has the increment, and node 1 does not run it again."""
        injector = self.simulation.injector
        self.hold_back()
        self.lines[3].send("INCR", "n")
        self.cluster.advance(0.02, until=lambda: bool(self.pushes))
        self.deliver(self.pushes[0], 2)
        injector.cut_off(2)
        stored = [bool(self.node(at).replica.antichains.durable("n")) for at in (1, 2)]
        self.assertEqual(stored, [False, True])
        reply = self.lines[3].answer(limit_s=10)
        injector.heal()
        self.cluster.advance(5)
        self.assertEqual(self.everywhere("GET", "n"), [b"1"] * 4)
        self.assert_refused(reply, "UNKNOWN")

    def test_no_answer_holds_up_no_plain_write(self) -> None:
        """A plain write that follows the failed commit is stored within its second."""
        self.hold_back()
        first, second = self.lines[0], self.connect(0)
        first.send("INCR", "n")
        self.cluster.advance(0.01)
        second.send("SET", "k", "new")
        self.cluster.advance(0.99)
        self.assertEqual(second.received(), ["OK"])
        self.assert_refused(first.answer(), "UNKNOWN")

    def test_no_answer_about_a_plain_write(self) -> None:
        """The client of a plain write gets a reply within a second."""
        self.hold_back()
        self.lines[0].send("SET", "k", "new")
        self.cluster.advance(1)
        self.assertEqual(len(self.lines[0].received()), 1)

    def test_no_answer_after_a_pull(self) -> None:
        """The first write keeps its second; the next one waits its turn."""
        jams = self.cluster.network.faults.jams
        jams.update((name, self.names[0]) for name in self.names[1:])
        lines = self.connect(0), self.connect(0)
        for line in lines:
            line.send("MSET", "k", "new")
            self.cluster.advance(0.001)
        self.cluster.advance(0.99)
        self.assertEqual([len(line.received()) for line in lines], [1, 0])
        self.assert_refused(lines[1].answer(limit_s=6), "UNKNOWN")

    def test_no_answer_delays_no_recovery(self) -> None:
        """The last replica takes a write 1.5 s after its disk has room again."""
        self.hold_back()
        self.lines[0].send("INCR", "n")
        self.cluster.advance(0.02)
        self.simulation.injector.full(0, False)
        for at in 1, 2, 3:
            self.simulation.injector.kill(at)
        self.cluster.advance(1.5)
        self.assertEqual(self.connect(0).ask("SETNX", "mutex", "one"), 1)

    def increment_and_step_down(self) -> object:
        """Return the reply to an increment whose primary steps down meanwhile."""
        self.lines[3].send("INCR", "n")
        self.cluster.advance(0.02)
        self.node(0).primary_order.go_last()
        return self.lines[3].answer()

    def test_all_successors_have_the_write(self) -> None:
        """A primary that has just stepped down acknowledges it."""
        self.slow_down(1, 2)
        self.assertEqual(self.increment_and_step_down(), 1)
        self.assertEqual(self.everywhere("INCR", "n"), [2, 3, 4, 5])

    def test_a_successor_lacks_the_write(self) -> None:
        """
        The result is unknown, because the successor may have asked the others already.
        """
        self.slow_down(1, seconds=0.5)
        self.slow_down(2)
        self.assert_refused(self.increment_and_step_down(), "UNKNOWN")

    def test_a_replica_has_just_stopped(self) -> None:
        """
        A stopped replica gets no push, so the node knows that the write may run
        elsewhere.
        """
        self.patch(receiver, "may_take", lambda *_: False)
        self.simulation.injector.stop(2)
        self.assertEqual(self.lines[3].ask("INCR", "n"), 1)

    def test_one_slow_replica(self) -> None:
        """A slow replica holds up neither the client nor the rollback."""
        self.slow_down(2, seconds=2)
        self.assertEqual(self.lines[1].ask("INCR", "n", limit_s=0.1), 1)

    def assert_trim_is_shown(
        self, *, full_s: float, slow: tuple[int, ...] = (1, 2)
    ) -> None:
        """Trim a list while the other disks are slow, and read it after the error."""
        line, injector = self.lines[3], self.simulation.injector
        injector.full(0, False)
        line.ask("RPUSH", "q", *"abcd")
        self.cluster.advance(1)
        injector.full(0, True)
        self.slow_down(*slow, seconds=2.3)
        self.assertEqual(line.ask("LRANGE", "q", 0, 1), [b"a", b"b"])
        self.cluster.clock.callLater(full_s, injector.full, 0, False)
        self.assert_refused(line.ask("LTRIM", "q", 2, -1, limit_s=3), "UNKNOWN")
        self.assertEqual(line.ask("LRANGE", "q", 0, 1, limit_s=9), [b"c", b"d"])

    def test_an_unanswered_trim(self) -> None:
        """
        The next primary shows the trim, or the next trim would remove unread jobs.
        """
        self.assert_trim_is_shown(full_s=20)

    def test_an_unanswered_trim_and_room_again(self) -> None:
        """
        The next read shows the trim, even if its sender is back in the failover order
        at once.
        """
        self.assert_trim_is_shown(full_s=0.1)

    def test_only_the_next_primary_has_the_trim(self) -> None:
        """No other replica objects, so it must wait for its own commit."""
        self.connect(2).ask("SUBSCRIBE", "__keyspace@0__:x")  # So it declines pushes.
        self.assert_trim_is_shown(full_s=20, slow=(1,))

    def test_only_a_later_replica_has_the_trim(self) -> None:
        """That replica objects until the next primary can pull the trim."""
        self.connect(1).ask("SUBSCRIBE", "__keyspace@0__:x")  # So it declines pushes.
        self.assert_trim_is_shown(full_s=20, slow=(2,))


class EarlyAnswerTests(EarlyCase):
    """HTTP writes in a cluster that answers Redis clients early (R55)."""

    def setUp(self) -> None:
        self.patch(disk, "EARLY_EVERY", 2**30)  # Each commit is written at its end.
        self.begin(3)
        self.client().put(self.names[1], "other", "0")
        self.cluster.advance(0.2)
        for process in self.cluster.processes:
            process.disk.delay_s = 0.04, 0.04

    def test_two_disks_at_once(self) -> None:
        """The client waits for one commit, not for two in a row."""
        began = self.cluster.clock.seconds()
        self.client().put(self.names[1], "other", "1")
        self.assertLess(self.cluster.clock.seconds() - began, 0.06)

    def test_receiver_is_full(self) -> None:
        """A primary whose early answer keeps a pushed write does not deny it."""
        answers: list[object] = []
        sends = self.cluster.network.sends

        def note(boot_id: int, message: object, request: object) -> None:
            sends(boot_id, message, request)
            if boot_id == self.node(0).runtime.boot_id and isinstance(
                request, SpeculativePush
            ):
                answers.append(message)

        self.patch(self.cluster.network, "sends", note)
        self.injector.full(0, True)
        self.node(1).replication.pushes._fastest = self.names[0]
        self.cluster.clock.callLater(0.015, self.lines[0].send, "SET", "k", "new")
        self.client().put(self.names[1], "other", "1")
        self.cluster.advance(0.1)
        self.assertEqual(self.lines[0].received(), ["OK"])
        self.assertEqual([type(answer) for answer in answers], [Refused])
