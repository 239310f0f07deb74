"""One replica decides about conditional writes, so only one of several wins (R23)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from hypothesis import settings
from twisted.internet.defer import Deferred

from tests.support.requests.write.change_case import NO_VALUE, PUT, ChangeCase, header
from twisted_kvs.core.messages.requests import Write


class RaceTests(ChangeCase):
    """Several nodes get conditional writes for the same key at the same time."""

    def race(self, key: str, *, at: Sequence[int] = (0, 1, 2, 3)) -> Counter[int]:
        """Create a key at several nodes at the same moment; return the statuses."""
        sent = [self.send(n, PUT, Write(key, b"%d" % n, NO_VALUE)) for n in at]
        return Counter(self.cluster.wait(each).status for each in sent)

    def hold_pushes(self, at: int) -> None:
        """Let a node keep its writes to itself, until others ask for them."""
        self.patch(self.node(at).replication.pushes, "_send_next", lambda *_: None)

    def stop(self, at: int) -> Deferred[None]:
        """Tell a node to stop, without a drain."""
        process = self.simulation.testbed.process_of(self.names[at])
        assert process is not None
        self.simulation.testbed.timeline.stops(process)
        return self.cluster.stop(process, drains=False)

    def test_one_of_several_wins(self) -> None:
        """In a healthy cluster, exactly one of several conditional writes succeeds."""
        for number in range(2 * settings().max_examples):
            self.assertEqual(self.race(f"k{number}"), {201: 1, 412: 3})
            self.cluster.advance(0.001 * (number % 7))

    def test_while_nodes_start(self) -> None:
        """Exactly one write succeeds, even while the nodes of the cluster start."""
        for after_ms in range(0, 60, 3):
            for at in range(4):
                self.simulation.injector.kill(at)
            for at in range(4):
                self.simulation.injector.start(at)
            self.cluster.advance(after_ms / 1000)
            key = f"k{after_ms}"
            self.assertEqual(self.race(key), {201: 1, 412: 3}, after_ms)

    def test_a_slow_disk(self) -> None:
        """No other replica decides while the first one stores its decision or stops."""
        self.cluster.disks[self.names[0]].delay_s = 0.3, 0.3
        for stops in (False, True):
            sent = [self.send(0, PUT, Write(f"{stops}", b"1", NO_VALUE))]
            self.cluster.advance(0.01)
            if stops:
                self.stop(0)
            sent += [
                self.send(at, PUT, Write(f"{stops}", b"2", NO_VALUE))
                for at in (1, 2, 3)
            ]
            statuses = Counter(self.cluster.wait(each).status for each in sent)
            self.assertEqual(statuses, {201: 1, 412: 3}, stops)

    def test_a_stop_waits_for_a_slow_disk(self) -> None:
        """The primary keeps its port open until its last decision is on its disk."""
        self.patch(self.node(0).replication.pushes, "speculate", lambda _: None)
        self.cluster.disks[self.names[0]].delay_s = 0.85, 0.85
        first = self.send(0, PUT, Write("k", b"1", NO_VALUE))
        self.cluster.advance(0.01)
        self.stop(0)
        self.cluster.advance(0.5)
        second = self.send(1, PUT, Write("k", b"2", NO_VALUE))
        statuses = [self.cluster.wait(each).status for each in (first, second)]
        self.assertEqual(statuses, [201, 412])

    def test_resignation_during_a_commit(self) -> None:
        """The successor waits for a decision that was made just before."""
        self.cluster.disks[self.names[0]].delay_s = 0.4, 0.4
        first = self.send(0, PUT, Write("k", b"1", NO_VALUE))
        self.cluster.advance(0.01)
        self.node(0).primary_order.resign()
        second = self.send(1, PUT, Write("k", b"2", NO_VALUE))
        statuses = [self.cluster.wait(each).status for each in (first, second)]
        self.assertEqual(statuses, [201, 412])

    def test_stand_in_steps_down(self) -> None:
        """A write that it took as a serving replica gets no stale mark."""
        self.simulation.injector.partition(0b0010)
        self.cluster.advance(6)
        self.assertTrue(self.node(3).replication.standing.serves)
        self.cluster.disks[self.names[3]].delay_s = 0.8, 0.8
        sent = self.send(3, PUT, Write("k", b"1"))
        self.cluster.advance(0.01)
        self.simulation.injector.heal()
        answer = self.cluster.wait(sent)
        self.assertFalse(self.node(3).replication.standing.serves)
        self.assertEqual((answer.status, header(answer, "KVS-Stale")), (201, None))

    def test_during_a_rolling_restart(self) -> None:
        """Exactly one write succeeds while one replica after the other restarts."""
        number = 0
        for restarting in (0, 1, 2, 0):
            stopping = self.stop(restarting)
            others = [at for at in range(4) if at != restarting]
            for _ in range(20):
                number += 1
                won = self.race(f"k{number}", at=others)
                self.assertEqual(won, {201: 1, 412: 2})
            self.assertTrue(stopping.called)
            self.simulation.injector.kill(restarting)
            self.simulation.injector.start(restarting)
            for _ in range(60):
                number += 1
                self.assertEqual(self.race(f"k{number}"), {201: 1, 412: 3})
                self.cluster.advance(0.005)

    def test_a_full_disk(self) -> None:
        """If the disk of the primary is full, the next replica decides."""
        for full in (True, False):
            self.simulation.injector.full(0, full)
            for number in range(40):
                key = f"{full}{number}"
                self.assertEqual(self.race(key), {201: 1, 412: 3}, key)
                self.cluster.advance(0.05)

    def test_read_and_write_at_changing_nodes(self) -> None:
        """An ETag from any node can be used at any other node, without a payload."""
        tag = ""
        for number in range(300):
            expected = (tag,) if tag else NO_VALUE
            put = self.ask(number % 4, PUT, Write("k", b"%d" % number, expected))
            self.assertIn(put.status, (200, 201), number)
            tag = str(header(put, "ETag")).strip('"')
            if number % 50 == 20:
                self.simulation.injector.full(0, number % 100 == 20)

    def test_next_replica_knows_earlier_decisions(self) -> None:
        """The primary may stop right after its answer."""
        for number in range(40):
            one, two = (Write(f"k{number}", value, NO_VALUE) for value in (b"1", b"2"))
            first = self.names.index(self.node(3).primary_order.queue()[0])
            self.assertEqual(self.ask(first, PUT, one).status, 201)
            self.stop(first)
            other = (first + 1 + number % 2) % 3
            self.assertEqual(self.ask(other, PUT, two).status, 412)
            self.simulation.injector.kill(first)
            self.simulation.injector.start(first)
            self.cluster.advance(1)

    def test_a_push_that_is_late(self) -> None:
        """The next replica asks the first one for what that has granted."""
        self.hold_pushes(0)
        one, two = (Write("k", value, NO_VALUE) for value in (b"1", b"2"))
        self.assertEqual(self.ask(0, PUT, one).status, 201)
        self.assertIsNone(self.value(1, "k"), "the write is at the first one only")
        self.stop(0)
        self.assertEqual(self.ask(1, PUT, two).status, 412)

    def test_an_etag_that_only_another_node_knows(self) -> None:
        """The first replica asks the others before it refuses the write."""
        self.hold_pushes(1)
        put = self.ask(1, PUT, Write("k", b"1"))
        tag = str(header(put, "ETag")).strip('"')
        self.assertEqual(self.ask(2, PUT, Write("k", b"2", (tag,))).status, 200)

    def test_a_value_that_only_the_asked_node_has(self) -> None:
        """What a client can see at its node excludes a new key there."""
        self.hold_pushes(1)
        self.ask(1, PUT, Write("k", b"1"))
        self.assertEqual(self.ask(1, PUT, Write("k", b"2", NO_VALUE)).status, 412)

    def test_the_asked_node_shows_the_write(self) -> None:
        """A client without a payload reads its conditional write at the same node."""
        self.cluster.disks[self.names[1]].delay_s = 0.03, 0.03
        put = self.ask(1, PUT, Write("k", b"1", NO_VALUE))
        self.assertEqual((put.status, self.value(1, "k")), (201, 1))
