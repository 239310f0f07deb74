"""
Which tests ``trial tests`` runs: the quick ones, unless ``TEST_SET`` says otherwise.

``TEST_SET=slow`` runs those with the mark :func:`slow`, and ``TEST_SET=all`` both
kinds.  ``TEST_SET=libraries`` runs those that matter for other releases of libraries.
Tests that are turned off, such as those with real processes, are only counted.
Any other name, such as ``tests.core`` or that of one test, runs all that it names.

A module of ``tests/process`` that holds real nodes to a time has the mark
``marked_timed = True``.  The part ``timed`` of ``.ci/run`` runs these modules with the
limits turned on, and the part ``process`` runs the others.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import TypeVar
from unittest import TestCase, TestSuite

from twisted.trial.runner import ErrorHolder, TestLoader

Marked = TypeVar("Marked", bound=Callable[..., object])
CHOICES = {
    "quick": {"quick"},
    "slow": {"slow"},
    "all": {"quick", "slow", "gate"},
    "libraries": {"quick", "slow"},
}
IN_GATE = "tests.test_house_rules.", "tests.protocol.test_one_sick_node."
"""The gate runs these with the linters, and with the simulator."""
_SIMULATED = "cluster|protocol|replication|simulation|test_model"
SAME_USE_OF_LIBRARIES = {
    "quick": rf"tests\.({_SIMULATED}|requests\.status\.test_health)\.",
    "slow": rf"tests\.({_SIMULATED}|eviction|requests|resp)\."
    r"(?!test_connection|test_long_steps|test_scripts)",
}
"""
These simulate clusters, which use the libraries as in the other tests.  The exceptions
depend on details of Twisted's transports, of greenlet and of lupa.
"""
_load_whole_package = TestLoader.loadPackage


def slow(test: Marked) -> Marked:
    """Mark a test, or a class and its subclasses, as too costly for the README."""
    test.marked_slow = True  # type: ignore[attr-defined] # as trial's own marks
    return test


def find_process_modules(*, timed: bool) -> list[str]:
    """Name the test modules of ``tests/process`` with the mark, or those without."""
    paths = sorted(Path(__file__).with_name("process").glob("test_*.py"))
    modules = (import_module(f"tests.process.{path.stem}") for path in paths)
    return [m.__name__ for m in modules if getattr(m, "marked_timed", False) == timed]


def _flatten(suite: TestSuite) -> Iterator[TestCase]:
    for test in suite:
        yield from _flatten(test) if isinstance(test, TestSuite) else [test]


def _kind_of(test: TestCase | ErrorHolder) -> str:
    if isinstance(test, ErrorHolder):
        return "broken"
    if getattr(test, "skip", None):
        return "off"
    if test.id().startswith(IN_GATE):
        return "gate"
    method = getattr(test, test.id().rpartition(".")[2])
    marked = hasattr(test, "marked_slow") or hasattr(method, "marked_slow")
    return "slow" if marked else "quick"


def _is_chosen(test: TestCase, choice: str) -> bool:
    kind = _kind_of(test)
    if choice == "libraries" and kind in CHOICES[choice]:
        return not re.match(SAME_USE_OF_LIBRARIES[kind], test.id())
    return kind == "broken" or kind in CHOICES[choice]


def select(suite: TestSuite, choice: str) -> list[TestCase]:
    """Return the chosen tests, and the errors of modules that cannot be imported."""
    if choice not in CHOICES:
        raise ValueError(f"TEST_SET is {choice!r}; expected {', '.join(CHOICES)}")
    return [test for test in _flatten(suite) if _is_chosen(test, choice)]


def load_package(
    loader: TestLoader, package: ModuleType, recurse: bool = False
) -> TestSuite:
    """Load a package as trial does, but only the chosen tests of ``tests`` itself."""
    suite: TestSuite = _load_whole_package(loader, package, recurse)
    if package.__name__ != "tests":
        return suite
    counts = Counter(map(_kind_of, _flatten(suite)))
    print(
        f"{counts['quick']} tests are quick and {counts['slow']} slow; "
        f"TEST_SET=all runs both.\n{counts['off']} more need real processes or "
        "other software; see CONTRIBUTING.md."
    )
    return loader.suiteFactory(select(suite, os.environ.get("TEST_SET", "quick")))
