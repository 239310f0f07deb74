"""``kvs simulate --control``: a cluster answers as one that collects no garbage."""

from __future__ import annotations

import math

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.simulation.control.comparison import compare
from twisted_kvs.simulation.control.forgetting import ForgottenEvictions
from twisted_kvs.simulation.control.plans import (
    Command,
    ComparisonPlan,
    Phase,
    Profile,
    Round,
)
from twisted_kvs.simulation.report import violation
from twisted_kvs.simulation.runner import FailedHistory, RunOptions, explain, plan_of
from twisted_kvs.simulation.shrinking import ShrinkBudget

DELETE = ComparisonPlan(
    seed=1,
    profile=Profile.EXPIRY,
    steps=(
        Phase(),
        Phase(((0, 1), (2,))),
        Round((Command(2, "SET", "text-1", "a"), Command(0, "SET", "text-2", "b")), 0),
        Round((Command(0, "SET", "text-1", "c"),), 0),
        Round((Command(0, "DEL", "text-1"),), 3),
    ),
)


class ComparisonTests(SynchronousTestCase):
    """What is compared, and how a difference is reported."""

    def test_only_the_subject_collects(self) -> None:
        """The control keeps its tombstones, and no reply needs an excuse."""
        done = compare(DELETE)
        for one, kept in (done.tested, False), (done.control, True):
            for name in one.cluster.nodes:
                self.assertEqual(one.cluster.disks[name].usage.tombstones > 0, kept)
        self.assertEqual({event for _, event in done.verdicts}, {None})

    def test_report(self) -> None:
        """
        The report has the faults, only the commands of the wrong key, and the command
        that replays the run.
        """
        hasty = property(lambda self: self._replica.durable.vv)
        self.patch(Compactor, "stable", hasty)
        order = RunOptions(seed=1, runs=1, modes=("control",))
        text = "\n".join(
            violation(
                *explain(FailedHistory(DELETE, "control", ""), ShrinkBudget(math.inf)),
                order,
            )
        )
        for words in "sides 01|2", "at 0: DEL text-1", "--runs 1 --seed 1 --control":
            self.assertIn(words, text)
        self.assertNotIn("text-2", text)

    def test_evicted_list_returns_in_two_steps(self) -> None:
        """Rows that the first returning version lacks wait for the second one."""
        key = "growing-list-1"

        def push(at: int, element: str) -> Round:
            return Round((Command(at, "RPUSH", key, element + "~"),), 2)

        steps = (
            *(Phase(), push(0, "a"), push(0, "b")),
            *(Phase(((0, 1), (2,))), push(0, "c"), push(0, "d"), push(2, "e")),
            *(Phase(((0,), (1,), (2,))), push(1, "f")),
            Round((Command(0, "EVICT", key),), 0),
            *(Phase(((0, 2), (1,))), Round((), 8)),
        )
        done = compare(ComparisonPlan(seed=1, profile=Profile.EVICTION, steps=steps))
        read = Command(0, "LRANGE", key, "0 -1")
        self.assertEqual(done.tested.ask([read])[read], [f"{c}~" for c in "abcdef"])

    def test_some_histories_are_comparisons(self) -> None:
        """The flag makes all of them so, and another flag none."""
        wanted = {("large",): {True, False}, ("control",): {True}, ("plain",): {False}}
        for modes, kinds in wanted.items():
            order = RunOptions(seed=0, runs=None, modes=modes)
            plans = [plan_of(seed, order) for seed in range(50)]
            self.assertEqual({isinstance(p, ComparisonPlan) for p in plans}, kinds)

    def test_no_excuse_for_a_member_that_has_returned(self) -> None:
        """
        The writes of a member that is back must stay, although another is still down.
        """
        forgotten = ForgottenEvictions()
        forgotten.entered(Phase(((0,), (1,))), 0)
        for key in "early", "late":
            forgotten.evicted(0, key)
        forgotten.written(1, "early", 5)
        forgotten.entered(Phase(((0, 1),)), 10)
        forgotten.written(1, "late", 15)
        self.assertTrue(forgotten.may_be_outdated("early"))
        self.assertFalse(forgotten.may_be_outdated("late"))
