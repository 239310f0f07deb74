"""
The shortest histories of the faults that a search has found, and that are not repaired.

Each test is expected to fail, and trial reports it as soon as it passes.  Then write
the case as a test of its rule, and delete it here.
"""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.simulation.histories import Plan, run
from twisted_kvs.simulation.notation import parse
from twisted_kvs.simulation.violation import Violation


class OpenFaultTests(SynchronousTestCase):
    """The simulator's checkers judge each history."""

    todo = Violation, "the product is wrong"

    def test_a_flush_of_majority_keys_after_a_stop(self) -> None:
        """This is the history of seed 270110295 in 0.10.0."""
        history = parse(
            "use_majority_keys draw=368; "
            "ambush event='message' nth=1 how='stop' milliseconds=500 offset=0; "
            "flush node=n0 waits=True; flush node=n3 waits=True"
        )
        modes = "small", "majority"
        run(Plan(seed=1, modes=modes, nodes=2, k=2, keys=1, history=history))

    def test_a_trim_after_a_split_and_a_removal_loses_no_element(self) -> None:
        """This is the history of seed 270110536 in 0.10.0."""
        history = parse(
            "split_one node=n0 groups=2; remove_and_move alone=n0 healed=False; "
            "read_then_trim node=n0"
        )
        modes = "merging", "queues", "groups"
        run(Plan(seed=1, modes=modes, nodes=2, k=2, keys=1, history=history))

    def test_a_renewal_replaces_no_delete_after_a_removal_and_a_flush(self) -> None:
        """This is the history of seed 270110612 in 0.10.0."""
        history = parse(
            "ambush event='journal' nth=2 how='removal' milliseconds=500 offset=1; "
            "flush_apart node=n4 draw=340 restarts=False"
        )
        plan = Plan(
            seed=1,
            modes=("small", "majority"),
            nodes=2,
            k=2,
            keys=2,
            settings="brisk",
            page_items=1,
            commit_ms=50,
            history=history,
        )
        run(plan)
