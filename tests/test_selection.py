"""The quick and the slow tests together are all tests, and a named test always runs."""

from __future__ import annotations

import ast
from pathlib import Path
from unittest import TestSuite

from twisted.trial.runner import TestLoader
from twisted.trial.unittest import SynchronousTestCase

from .selection import find_process_modules, select, slow

TIME_LIMITS = {"assert_in_time", "limit_s", "STOP_S", "TIMED"}
"""These hold a test to a time only with ``KVS_TIMED_TESTS``."""
HARNESS = {"asking", "demo", "harness"}
"""These modules use the limits to wait for nodes, in all tests alike."""


def uses_time_limit(source: str) -> bool:
    """Whether a module imports one of ``TIME_LIMITS``, or uses it as an attribute."""
    return any(
        (isinstance(node, ast.alias) and node.name in TIME_LIMITS)
        or (isinstance(node, ast.Attribute) and node.attr in TIME_LIMITS)
        for node in ast.walk(ast.parse(source))
    )


def load_samples() -> TestSuite:
    """Return a test of each kind, and a module that cannot be imported."""

    class Mixed(SynchronousTestCase):
        def test_plain(self) -> None:
            """A sample, which is never run."""

        @slow
        def test_marked(self) -> None:
            """A sample, which is never run."""

    class Off(Mixed):
        skip = "needs other software"

    @slow
    class Marked(SynchronousTestCase):
        def test_of_class(self) -> None:
            """A sample, which is never run."""

    loader = TestLoader()
    missing = loader.loadByName("tests.missing")
    return TestSuite([*map(loader.loadClass, (Mixed, Off, Marked)), missing])


class SelectionTests(SynchronousTestCase):
    """No test gets lost between the README's command and the long run."""

    def test_sets(self) -> None:
        """A test is either quick or slow, and a broken module fails every set."""
        for choice, wanted in (
            ("quick", "test_plain missing"),
            ("slow", "test_marked test_of_class missing"),
            ("all", "test_marked test_plain test_of_class missing"),
        ):
            names = [t.id().rpartition(".")[2] for t in select(load_samples(), choice)]
            self.assertEqual(names, wanted.split())

    def test_libraries(self) -> None:
        """Of simulated clusters, only some tests run with other releases."""
        for name, wanted in (
            ("tests.resp.test_scripts", "all"),
            ("tests.resp.test_lists", "quick"),
        ):
            suite = TestLoader().loadByName(name)
            self.assertNotEqual(select(suite, "slow"), [])
            self.assertEqual(select(suite, "libraries"), select(suite, wanted))
        suite = TestLoader().loadByName("tests.protocol.test_crdts")
        self.assertEqual(select(suite, "libraries"), [])

    def test_unknown_set(self) -> None:
        """A misspelled set is an error, not an empty run."""
        self.assertRaises(ValueError, select, load_samples(), "fast")

    def test_named(self) -> None:
        """A folder or module that is named keeps its slow tests."""
        for name in "tests.simulation", "tests.simulation.mutations.test_mutations":
            self.assertNotEqual(select(TestLoader().loadByName(name), "slow"), [])


class TimedTests(SynchronousTestCase):
    """The part ``process`` checks no time, so such a test must run in ``timed``."""

    def test_each_module_with_a_time_limit_is_marked(self) -> None:
        """No other shared module may hide a limit from this check."""
        found = [
            f"tests.process.{path.stem}"
            for path in sorted(Path(__file__).with_name("process").glob("*.py"))
            if path.stem not in HARNESS and uses_time_limit(path.read_text("utf-8"))
        ]
        self.assertEqual(found, find_process_modules(timed=True))
