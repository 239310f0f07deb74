"""The check of the simulator's clients of functions."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.written import play
from twisted_kvs.commands.scripts import catalog
from twisted_kvs.simulation.violation import Violation

APART = (
    "partition members=n0; advance milliseconds=4000; "
    "use_functions node=n0 draw=9; use_functions node=n1 draw=1; "
    "advance milliseconds=500"
)


class PartitionTests(SynchronousTestCase):
    """Each side of a partition loads another library."""

    def found(self) -> list[object]:
        simulation = play(APART, nodes=2, k=2).run([], brief=True)
        return [call.reply for call in simulation.functions.calls[-4:]]

    def test_both_stay(self) -> None:
        """In the end each node runs the code of both loads."""
        self.assertCountEqual(self.found(), [1, 1, 2, 2])

    def test_a_lost_library_is_noticed(self) -> None:
        """Here the nodes agree, but read only one sibling of the catalog."""
        decoded = catalog._decoded
        self.patch(catalog, "_decoded", lambda *values: decoded(*values[:1]))
        with self.assertRaises(Violation) as raised:
            self.found()
        self.assertEqual(raised.exception.checker, "functions")
