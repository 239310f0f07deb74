"""The sequences of events that are written for one hole in a rule."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.written import play
from tests.support.simulation import scenarios
from twisted_kvs.simulation.histories import Plan, run
from twisted_kvs.simulation.testbed import OPERATIONS


class ScenarioTests(SynchronousTestCase):
    """Each scenario runs under all checkers."""

    def play(self, node: int, *, nodes: int, k: int, settings: str) -> None:
        for name, method in OPERATIONS.items():
            if method.__module__ == scenarios.__name__:
                history = ("advance", 2000), (name, node, 0)
                run(Plan(seed=1, nodes=nodes, k=k, settings=settings, history=history))

    def test_with_proxies(self) -> None:
        """No scenario breaks a promise if it begins at the primary."""
        self.play(0, nodes=4, k=2, settings="brisk")

    def test_with_small_limits(self) -> None:
        """
        No scenario breaks a promise if it begins at another replica and deltas come in
        parts.
        """
        self.play(1, nodes=3, k=2, settings="small limits")


class FounderTests(SynchronousTestCase):
    """The scenario ``return_empty_founder``."""

    def test_seeds_are_members(self) -> None:
        """A standalone node is not used as a seed: it would found a second cluster."""
        history = (
            "kill node=n0; add_new_node at=n0; repair_nodes; "
            "return_empty_founder node=n1"
        )
        simulation = play(history, nodes=3, k=3)
        never_added = simulation.testbed.new_nodes[0]
        seeds = simulation.cluster.seeds
        self.assertEqual(
            [never_added in named for named in seeds.values()], [False] * 2
        )
