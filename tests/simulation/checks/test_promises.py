"""A promise that a crash would break is noticed without the crash."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.messages.peer import AskVote, PushAnswer, Vote
from twisted_kvs.core.settings import Settings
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
        self.primary.disk.log.path.write_bytes(b"")
        self.assert_broken("early answers")

    def test_acknowledgement(self) -> None:
        """A log is not enough for a peer: it is not synced."""
        self.cluster.network.sends(self.primary.boot_id, PushAnswer(self.written), None)
        self.assert_broken("messages")

    def test_vote(self) -> None:
        """It needs the watermark on disk, beside the writes."""
        self.cluster.advance(1)
        header = self.primary.node.messenger.header()
        asked = AskVote(header=header, base={}, upto=self.written)
        self.cluster.network.sends(self.primary.boot_id, Vote(granted=True), asked)
        self.assert_broken("votes")
