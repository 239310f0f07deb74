"""No reply is computed without the writes that its client has got early (R55)."""

from __future__ import annotations

from tests.resp.test_early_answers import EarlyCase
from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation.knobs import SHORT, turned


class FullDiskTests(EarlyCase):
    """The disk fills up before the commit, so the durable state lacks the write."""

    def setUp(self) -> None:
        self.begin(1)
        self.write_early(0, "MSET k new a 1")
        self.injector.full(0, True)

    def test_reads_that_settle(self) -> None:
        """Listings and reads after READONLY are refused until there is room."""
        [line] = self.lines
        line.ask("READONLY")
        for command in "MGET k", "DBSIZE", "KEYS *", "SCAN 0":
            self.assert_refused(line.ask(*command.split()), "MISCONF")
        self.injector.full(0, False)
        self.cluster.advance(2)
        self.assertEqual(line.ask("DBSIZE"), 2)

    def test_long_read(self) -> None:
        """So is a read that needs a snapshot."""
        with turned(((SHORT, 1),), Settings()):
            self.assert_refused(self.lines[0].ask("MGET", "k", "a"), "MISCONF")
