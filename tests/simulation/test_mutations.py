"""The rules can be broken: each mutation still fits the package."""

from __future__ import annotations

from hypothesis import settings
from twisted.python.reflect import namedAny
from twisted.trial.unittest import SynchronousTestCase

from tests.selection import slow
from tests.simulation.mutation import Mutation
from tests.simulation.mutations import MUTATIONS, check, patched
from tests.simulation.rare import SCENARIOS, WRITTEN, history_for
from twisted_kvs.simulation.drawing import every_form
from twisted_kvs.simulation.testbed import OPERATIONS

CHECKERS = {
    "R13": "unseen",
    "R16": "answers",
    "R25": "staleness",
    "R26": "feed",
    "R29": "versions",
    "R31": "renewals",
    "R34": "merging",
    "R37": "membership",
    "count_at_isolated_proxy": "merging",
    "empty_with_dead_member": "convergence",
    "lose_only_copy": "feed",
}
RULES = {f"R{number}" for number in range(1, 62)} | {"G2", "G5", "G8"}


@slow
class MutationTests(SynchronousTestCase):
    """Whether they are caught is seen by ``python -m tests.simulation.mutations``."""

    def test_each_fits_exactly_once(self) -> None:
        """A rule whose code has moved on is broken somewhere else, or not at all."""
        for mutation in MUTATIONS:
            self.assertGreater(len(list(patched(mutation))), 0, mutation)
        with self.assertRaises(ValueError):
            list(patched(Mutation("R0", "no such text", (("no such text", ""),))))

    def test_each_rule_is_broken(self) -> None:
        """At least once."""
        broken = {mutation.rule for mutation in MUTATIONS}
        self.assertEqual(broken, RULES)

    def test_each_named_test_exists(self) -> None:
        """A mutation that histories may not show names the test that does."""
        for mutation in MUTATIONS:
            self.assertTrue(not mutation.test or callable(namedAny(mutation.test)))

    def test_one_is_caught(self) -> None:
        """From the patch to the checker, for one that takes a history or two."""
        mutation = named("before it is on disk")
        caught = check(mutation, seed=1, limit=100)
        self.assertIn(caught.checker, {"durability", "sessions", "promises"})

    def test_renewals_on_both_sides(self) -> None:
        """Drawn histories seldom have them."""
        caught = check(named("shortest renewal"), seed=1, limit=20)
        self.assertEqual(caught.checker, "convergence")

    def test_each_written_history_has_its_mutation(self) -> None:
        """Exactly one; and it has only operations that exist."""
        # An operation is known once its module is imported.
        self.assertLessEqual(every_form(()).keys(), OPERATIONS.keys())
        for words in WRITTEN:
            names = {op[0] for op in history_for(named(words))}
            self.assertTrue(names and names <= OPERATIONS.keys(), words)

    def test_each_story_catches_what_it_is_for(self) -> None:
        """Each scenario alone reveals its hole; the profile ``long`` tries all."""
        step = max(1, 500 // settings().max_examples)
        for scenario, hole in list(SCENARIOS.items())[::step]:
            caught = check(named(hole), seed=1, limit=300)
            by_rule = CHECKERS.get(caught.mutation.rule, "stability")
            wanted = CHECKERS.get(scenario, by_rule)
            self.assertEqual(caught.checker, wanted, caught)


def named(words: str) -> Mutation:
    """Find the one mutation with this description."""
    (mutation,) = (m for m in MUTATIONS if words in m.says)
    return mutation
