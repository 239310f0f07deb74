"""Each mutation still fits the package, and has a killer."""

from __future__ import annotations

import tokenize
from dataclasses import replace
from functools import lru_cache
from io import StringIO
from itertools import accumulate

from twisted.python.reflect import namedAny
from twisted.trial.unittest import SynchronousTestCase

from tests.mutations.killing_histories import plan_of
from tests.mutations.mutation import History, Mutation
from tests.mutations.runner import (
    MUTATIONS,
    PACKAGE,
    check,
    concerned,
    patched,
    sources,
)
from twisted_kvs.simulation.histories import SETTINGS
from twisted_kvs.simulation.testbed import OPERATIONS

RULES = {f"R{number}" for number in range(1, 66)} | {"G2", "G5", "G8", "links"}
BEFORE_STATEMENT = tokenize.NEWLINE, tokenize.INDENT, tokenize.DEDENT


def named(words: str) -> Mutation:
    """Find the one mutation with this description."""
    (mutation,) = (m for m in MUTATIONS if words in m.says)
    return mutation


@lru_cache(maxsize=1000)
def find_prose(source: str) -> list[range]:
    """Return the offsets of each comment and docstring, also those of attributes."""
    starts = [0, *accumulate(map(len, StringIO(source)))]
    found, begins_statement = [], True
    for token in tokenize.generate_tokens(StringIO(source).readline):
        is_docstring = token.type == tokenize.STRING and begins_statement
        if is_docstring or token.type == tokenize.COMMENT:
            first, end = (starts[row - 1] + at for row, at in (token.start, token.end))
            found.append(range(first, end))
        if token.type not in (tokenize.COMMENT, tokenize.NL):
            begins_statement = token.type in BEFORE_STATEMENT
    return found


def matches_prose(old: str, source: str) -> bool:
    """Whether a text overlaps a comment or docstring of a module that contains it."""
    first = source.index(old)
    end = first + len(old)
    return any(first < one.stop and one.start < end for one in find_prose(source))


class MutationTests(SynchronousTestCase):
    """Whether they are caught is seen by ``python -m tests.mutations``."""

    def test_each_fits_exactly_once(self) -> None:
        """
        The old text of each mutation occurs exactly once.  Otherwise the mutation would
        change the wrong code, or none.
        """
        for mutation in MUTATIONS:
            self.assertTrue(patched(mutation), mutation)
        with self.assertRaises(ValueError):
            patched(replace(MUTATIONS[0], old="no such text"))

    def test_each_matches_only_code(self) -> None:
        """A comment or docstring can be reworded without adapting a mutation."""
        matches = [
            f"{mutation}: {old!r}"
            for mutation in MUTATIONS
            for old, _ in ((mutation.old, mutation.new), *mutation.also)
            for source in sources().values()
            if old in source and matches_prose(old, source)
        ]
        self.assertEqual(matches, [])

    def test_prose_is_told_from_code(self) -> None:
        """One character of a comment or docstring counts, but no string in code."""
        source = '"""Module."""\nA = (\n    "#sql"  # Why.\n)\n"""Attribute."""\nB = 1'
        for old in ("Module", 'sql"  #', "Why", ".\n)", ')\n"', '"\nB'):
            self.assertTrue(matches_prose(old, source), old)
        for old in ("\nA = (", '"#sql"  ', "\n)\n", "B = 1"):
            self.assertFalse(matches_prose(old, source), old)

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
            "tests/mutations/broken_redis_commands.py",
            "tests/slow/resp/test_functions.py",
        ):
            self.assertIn(mutation, concerned([mutation], [name]), name)
        self.assertEqual(concerned([mutation], ["twisted_kvs/tap.py"]), [])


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
        mutation = named("timestamps never decrease")
        killer = History("put node=n0", seeds=(1,))
        for new in ("ts = unknown_name", "ts = = 1"):
            outcome = check(replace(mutation, new=new, killer=killer))
            self.assertFalse(outcome.caught, outcome)
            self.assertTrue(outcome.what)
