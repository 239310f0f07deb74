"""A promise that a crash would break is noticed without the crash."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.messages.peer import AskVote, PushAnswer, Vote
from twisted_kvs.core.settings import Settings
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.simulation.excuses.events import Event
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.violation import Violation


class PromiseTests(SynchronousTestCase):
    """The primary has answered a write that is only in its log."""

    def setUp(self) -> None:
        simulation = Simulation(Settings(redis_commit_ms=500), nodes=2, k=2)
        self.cluster = simulation.cluster
        self.cluster.advance(2)
        self.primary = self.cluster.processes[simulation.testbed.primary()]
        simulation.testbed.connect(self.primary).ask("SET", "key", "value")
        self.written = dict(self.primary.disk.early_dots())
        self.assertEqual(len(self.written), 1)

    def assert_broken(self, part: str) -> None:
        with self.assertRaisesRegex(Violation, f"has promised in {part}"):
            self.cluster.advance(0.01)

    def test_journal(self) -> None:
        """The file counts, not what the node remembers of it."""
        self.primary.disk.journal.path.write_bytes(b"")
        self.assert_broken("early answers")

    def test_acknowledgement(self) -> None:
        """A log is not enough for a peer: it is not synced."""
        self.cluster.network.sends(self.primary.boot_id, PushAnswer(self.written), None)
        self.assert_broken("messages")

    def test_vote(self) -> None:
        """
        The checker reports a vote that is granted before its watermark is on disk.
        """
        self.cluster.advance(1)
        header = self.primary.node.replication.messenger.header()
        asked = AskVote(header=header, base={}, upto=self.written)
        self.cluster.network.sends(self.primary.boot_id, Vote(granted=True), asked)
        self.assert_broken("votes")


class SecondCopyTests(SynchronousTestCase):
    """A node with a full disk is removed while another node takes a write."""

    def excuses(self, removed: int) -> list[Event | None]:
        simulation = Simulation(Settings(), nodes=4, k=2)
        simulation.cluster.advance(8)
        simulation.injector.full(removed, True)
        simulation.clients.put(0, 0, 0)
        simulation.injector.view(0, removed)
        simulation.cluster.advance(0.5)
        counts = simulation.monitor.verdicts.counts
        return [excuse for name, excuse in counts if name == "durability: second copy"]

    def test_the_other_replica(self) -> None:
        """It has refused the push, and its successor was still a proxy."""
        self.assertEqual(self.excuses(1), [Event.OVERLOAD])

    def test_a_write_behind_the_refused_one(self) -> None:
        """The third write is still in the queue, and is never pushed."""
        simulation = Simulation(Settings(), nodes=3, k=2)
        cluster = simulation.cluster
        cluster.advance(8)
        cluster.disks[simulation.names[1]].delay_s = 0.002, 0.002
        simulation.injector.full(1, True)
        for number in range(3):
            simulation.clients.put(number, 0, number)
            cluster.advance(0.001)
        cluster.advance(0.001)
        simulation.injector.view(0, 1)
        cluster.advance(0.3)
        counts = simulation.monitor.verdicts.counts
        self.assertEqual(counts["durability: second copy", Event.OVERLOAD], 3)

    def test_a_proxy(self) -> None:
        """It would have got no push, so it is no excuse."""
        self.assertEqual(self.excuses(3), [None])


class KeptPrimaryTests(SynchronousTestCase):
    """A partition has left two primaries, and only the second has written."""

    def setUp(self) -> None:
        self.simulation = simulation = Simulation(Settings(), nodes=2, k=2)
        self.cluster = simulation.cluster
        self.cluster.advance(2)
        simulation.injector.partition(1)
        self.cluster.advance(6)
        self.lines = [simulation.testbed.connect(p) for p in self.cluster.processes]
        self.lines[0].ask("GET", "a")  # A client's first command pulls from peers.
        self.lines[1].ask("SETNX", "a", "1")

    def decide_late(self, after_s: float) -> None:
        """Heal the partition, and let both primaries decide some time later."""
        self.simulation.injector.heal()
        self.cluster.advance(after_s)
        for process in self.cluster.processes:
            self.assertTrue(process.node.primary_order.is_primary)
            self.patch(process.node.replication.pushes, "_send_next", lambda *_: None)
        for at, line in enumerate(self.lines):
            line.send("SETNX", f"b{at}", "1")
        self.cluster.advance(1)
        self.simulation.testbed.monitor.promises.conclude()

    def test_writes_are_missing(self) -> None:
        """The second keeps its role while the first cannot store its writes."""
        receiver = self.cluster.processes[0].node.replication.delta_receiver
        self.patch(receiver, "may_take", lambda *_: False)
        self.decide_late(12)

    def test_writes_have_arrived(self) -> None:
        """
        The checker reports a second primary that keeps deciding after the first has
        received its writes.
        """
        self.patch(PrimaryOrder, "_lags", lambda *_: True)
        with self.assertRaisesRegex(Violation, "decides without"):
            self.decide_late(12)
