"""Histories draw their thresholds."""

import contextlib

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.settings import Settings
from twisted_kvs.replication.compaction import row_sweeper
from twisted_kvs.simulation.drawing import draw
from twisted_kvs.simulation.knobs import KNOBS, turned
from twisted_kvs.storage.sqlite import writing
from twisted_kvs.storage.sqlite.tables import memtable


class KnobTests(SynchronousTestCase):
    """The table of knobs, and how a history turns them."""

    def test_all_exist(self) -> None:
        """Each knob names a setting or a constant."""
        knobs = tuple((name, values[0]) for name, values in KNOBS.items())
        with turned(knobs, Settings()) as settings:
            self.assertEqual(settings.fold_versions, 1)

    def test_drawn(self) -> None:
        """Histories turn each knob, and often have an absence at a cap."""
        plans = [draw(seed) for seed in range(60)]
        self.assertEqual({name for p in plans for name, _ in p.knobs}, set(KNOBS))
        self.assertIn((), [plan.knobs for plan in plans])
        capped = [plan.history for plan in plans if plan.policy and plan.k == 3]
        self.assertGreater(sum(("await_absence",) in one for one in capped), 3)

    def test_same_name(self) -> None:
        """The constant of another module stays as it is."""
        usual = row_sweeper.SLICE_ROWS
        with turned((("storage.sqlite.queries.hiding.SLICE_ROWS", 1),), Settings()):
            self.assertEqual(row_sweeper.SLICE_ROWS, usual)

    def test_for_one_history(self) -> None:
        """A constant also changes where it is imported, until the history fails."""
        usual, knobs = (
            memtable.SMALL_ROWS,
            (("storage.sqlite.tables.memtable.SMALL_ROWS", 2),),
        )
        with contextlib.suppress(KeyError), turned(knobs, Settings()):
            self.assertEqual(
                [vars(m)["SMALL_ROWS"] for m in (memtable, writing)], [2, 2]
            )
            raise KeyError
        self.assertEqual({vars(m)["SMALL_ROWS"] for m in (memtable, writing)}, {usual})
