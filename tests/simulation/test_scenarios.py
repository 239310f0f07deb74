"""The sequences of events that are written for one hole in a rule."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.selection import slow
from tests.simulation import scenarios
from twisted_kvs.simulation.histories import Plan, run
from twisted_kvs.simulation.testbed import OPERATIONS


@slow
class ScenarioTests(SynchronousTestCase):
    """Each runs under all checkers."""

    def play(self, node: int, *, nodes: int, k: int, settings: str) -> None:
        for name, method in OPERATIONS.items():
            if method.__module__ == scenarios.__name__:
                history = ("advance", 2000), (name, node, 0)
                run(Plan(seed=1, nodes=nodes, k=k, settings=settings, history=history))

    def test_with_proxies(self) -> None:
        """No promise is broken if they begin at the primary."""
        self.play(0, nodes=4, k=2, settings="brisk")

    def test_with_small_limits(self) -> None:
        """Nor if they begin at another replica, and deltas come in parts."""
        self.play(1, nodes=3, k=2, settings="small limits")
