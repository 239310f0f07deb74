"""Early answers at a full disk, and after a power cut (R55)."""

from __future__ import annotations

from tests.support.resp.early_case import EarlyCase
from twisted_kvs.core.settings import Settings
from twisted_kvs.metrics import Fallback
from twisted_kvs.simulation.knobs import SHORT, turned
from twisted_kvs.storage import early_writes


class FullDiskTests(EarlyCase):
    """The disk fills up before the commit, so the durable state lacks the write."""

    def setUp(self) -> None:
        self.begin(1)
        self.write_early(0, "MSET k new a 1")
        self.injector.full(0, True)

    def test_reads_that_settle(self) -> None:
        """Listings, payloads and READONLY reads are refused until there is room."""
        [line] = self.lines
        line.ask("READONLY")
        for command in "MGET k", "DBSIZE", "KEYS *", "SCAN 0", "KVS.SESSION":
            self.assert_refused(line.ask(*command.split()), "MISCONF")
        self.injector.full(0, False)
        self.cluster.advance(2)
        self.assertEqual(line.ask("DBSIZE"), 2)

    def test_long_read(self) -> None:
        """A read that needs a snapshot is refused while the disk is full."""
        with turned(((SHORT, 1),), Settings()):
            self.assert_refused(self.lines[0].ask("MGET", "k", "a"), "MISCONF")


class PowerCutTests(EarlyCase):
    """The journal is damaged."""

    def test_wrong_length(self) -> None:
        """The journal ends before a record that claims more bytes than the file has."""
        self.begin(1)
        self.write_early(0, "SET k kept")
        size = self.disk.journal.size
        self.write_early(0)
        self.injector.kill(0)
        with self.disk.journal.path.open("r+b") as file:
            file.seek(size + 3)  # The highest byte of the record's length.
            file.write(b"\xff")
        self.disk.journal._progress.journal_ends_at(0)  # The machine has restarted.
        self.simulation.monitor.early_answers.lose(self.names[0], size)
        self.injector.start(0)
        self.assertEqual(self.disk.journal.size, size)
        self.assert_everywhere(b"kept")


class JournalTests(EarlyCase):
    """Some early answer is always pending."""

    def test_steady_answers(self) -> None:
        """An answer waits for its commit when the journal is due to be erased."""
        self.patch(early_writes, "JOURNAL_AGE_MAX_S", 0.01)
        self.begin(1)
        self.write_early(0, "SET k secret")
        self.cluster.advance(0.02)
        self.assert_waits("DEL k", Fallback.SIZE)
        self.assertNotIn(b"secret", self.disk.journal.path.read_bytes())
