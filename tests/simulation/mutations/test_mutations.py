"""Each mutation still fits the package, and has a killer."""

from __future__ import annotations

from dataclasses import replace

from twisted.python.reflect import namedAny
from twisted.trial.unittest import SynchronousTestCase

from tests.selection import slow
from tests.simulation.mutations.killing_histories import plan_of
from tests.simulation.mutations.mutation import History, Mutation
from tests.simulation.mutations.runner import (
    MUTATIONS,
    PACKAGE,
    check,
    concerned,
    patched,
)
from twisted_kvs.simulation.histories import SETTINGS
from twisted_kvs.simulation.testbed import OPERATIONS

RULES = {f"R{number}" for number in range(1, 65)} | {"G2", "G5", "G8", "links"}


def named(words: str) -> Mutation:
    """Find the one mutation with this description."""
    (mutation,) = (m for m in MUTATIONS if words in m.says)
    return mutation


class MutationTests(SynchronousTestCase):
    """Whether they are caught is seen by ``python -m tests.simulation.mutations``."""

    def test_each_fits_exactly_once(self) -> None:
        """
        The old text of each mutation occurs exactly once.  Otherwise the mutation would
        change the wrong code, or none.
        """
        for mutation in MUTATIONS:
            self.assertTrue(patched(mutation), mutation)
        with self.assertRaises(ValueError):
            patched(replace(MUTATIONS[0], old="no such text"))

    def test_each_rule_is_broken(self) -> None:
        """Each rule of the protocol has at least one mutation."""
        self.assertEqual({mutation.rule for mutation in MUTATIONS}, RULES)

    def test_each_killer_exists(self) -> None:
        """
        Each killer is a test or a plan that the simulator can run, and not a search.
        """
        for mutation in MUTATIONS:
            killer = mutation.killer
            if isinstance(killer, str):
                self.assertTrue(callable(namedAny(killer)), mutation)
            else:
                assert isinstance(killer, History), f"{mutation} has no killer yet"
                plan = plan_of(killer, 1)
                self.assertIn(plan.settings, SETTINGS, mutation)
                for name, *_ in plan.history:
                    self.assertIn(name, OPERATIONS, mutation)

    def test_changed_files(self) -> None:
        """``--changed`` chooses by the patched file, the module and the test."""
        mutation = named("the clock decides between consecutive loads")
        (path,) = patched(mutation)
        for name in (
            path.removeprefix(f"{PACKAGE.parent}/"),
            "tests/simulation/mutations/broken_functions.py",
            "tests/resp/test_functions.py",
        ):
            self.assertIn(mutation, concerned([mutation], [name]), name)
        self.assertEqual(concerned([mutation], ["twisted_kvs/tap.py"]), [])


@slow
class VerdictTests(SynchronousTestCase):
    """A mutation does not count as caught for a wrong reason."""

    def test_harmless_patch(self) -> None:
        """A patch that changes nothing survives a test and a history."""
        mutation = named("the clock decides between consecutive loads")
        for killer in (mutation.killer, History("put node=n0", seeds=(1,))):
            outcome = check(replace(mutation, new=mutation.old, killer=killer))
            self.assertEqual((outcome.caught, outcome.what), (False, ""))

    def test_faulty_patch(self) -> None:
        """A patch that only raises an error survives, and the outcome has the error."""
        mutation = named("a write does not come after its client's payload")
        killer = History("put node=n0", seeds=(1,))
        for new in ("past = unknown_name", "past = = 1"):
            outcome = check(replace(mutation, new=new, killer=killer))
            self.assertFalse(outcome.caught, outcome)
            self.assertTrue(outcome.what)
