"""Early answers at a full disk, and after a power cut (R55)."""

from __future__ import annotations

from tests.resp.early_case import EarlyCase
from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation.knobs import SHORT, turned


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
        """So is a read that needs a snapshot."""
        with turned(((SHORT, 1),), Settings()):
            self.assert_refused(self.lines[0].ask("MGET", "k", "a"), "MISCONF")


class PowerCutTests(EarlyCase):
    """The log is damaged."""

    def test_wrong_length(self) -> None:
        """The log ends before a record that claims more bytes than the file has."""
        self.begin(1)
        self.write_early(0, "SET k kept")
        size = self.disk.log.size
        self.write_early(0)
        self.injector.kill(0)
        with self.disk.log.path.open("r+b") as file:
            file.seek(size + 28)  # The highest byte of the record's length.
            file.write(b"\xff")
        self.disk.log._progress.logged_early(0)  # The machine has restarted.
        self.simulation.monitor.early_answers.lose(self.names[0], size)
        self.injector.start(0)
        self.assertEqual(self.disk.log.size, size)
        self.assert_everywhere(b"kept")
