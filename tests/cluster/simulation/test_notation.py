"""Histories as text."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.simulation.histories import Plan
from twisted_kvs.simulation.notation import parse, spell
from twisted_kvs.simulation.runner import RunOptions, plan_of


class NotationTests(SynchronousTestCase):
    """The printer and the parser agree."""

    def test_example(self) -> None:
        """Arguments have names, nodes are listed, and the usual zeros are left out."""
        text = "partition members=n0,n2; put node=n0 key=1; kill node=n1; heal"
        history = ("partition", 5), ("put", 0, 0, 1), ("kill", 1), ("heal",)
        self.assertEqual(parse(text), history)
        self.assertEqual(spell(*history), text)

    def test_drawn_histories(self) -> None:
        """A printed history can be pasted, and has the same operations."""
        for seed in range(200):
            plan = plan_of(seed, RunOptions(seed=1, runs=None))
            if isinstance(plan, Plan):
                self.assertEqual(parse(spell(*plan.history)), plan.history)

    def test_mistakes(self) -> None:
        """A misspelled operation is an error, and not another history."""
        for text in "kil node=n0", "kill 0", "kill", "put node=n0 kee=1", "heal at=n0":
            self.assertRaises(ValueError, parse, text)
