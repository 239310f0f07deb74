"""What the package's docstrings name exists, and their examples are true."""

from __future__ import annotations

import ast
import doctest
import re
from collections.abc import Iterator
from functools import lru_cache
from importlib import import_module
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.pages import anchors
from tests.support.sources import PROJECT, ROOTS

PACKAGE = PROJECT / "twisted_kvs"
FIRST_TEST = PROJECT / "tests/cluster/simulation/test_convergence.py"
"""The README sends readers there."""
PATH = re.compile(
    r"``((?:\w[\w./-]*)?\w(?:\.(?:py|md|sh|lua)|/))(?:#([\w-]+))?(?:``|::)"
)
"""A file or folder, and perhaps a heading.  It may leave out the first folders."""
DOTTED = re.compile(r"``((?:tests|twisted_kvs)(?:\.\w+)+)``")
TEST = re.compile(r"(?:``|::)(?:([A-Z]\w+)\.)?(test_\w+|\w+Tests)(?:\(\))?``")
"""A test or a class of tests; a test may have its class in front."""


@lru_cache(maxsize=1)
def project_paths() -> tuple[str, ...]:
    """Return the paths of all modules, scripts and pages, with a leading slash."""
    folders = (*ROOTS, "deploy", "docs", "twisted")
    paths = [path for folder in folders for path in (PROJECT / folder).rglob("*")]
    return tuple(
        f"/{path.relative_to(PROJECT)}"
        for path in [*paths, *PROJECT.iterdir()]
        if path.suffix in (".py", ".md", ".html", ".lua", ".sh")
    )


def find_paths(name: str) -> list[Path]:
    """Return the files that end with this name, or are in a folder that does."""
    matches = str.__contains__ if name.endswith("/") else str.endswith
    return [PROJECT / p[1:] for p in project_paths() if matches(p, f"/{name}")]


@lru_cache(maxsize=4096)
def defined_in(path: Path) -> frozenset[str]:
    """Return the names of a module's classes, functions and constants."""
    pattern = r"(?m)^(?: *(?:async def|def|class) |(?=\w+(?::| =)))(\w+)"
    return frozenset(re.findall(pattern, path.read_text("utf-8")))


def find_module(dotted: str) -> Path | None:
    """Return the file of a dotted name, which may go on with a class or function."""
    parts = dotted.split(".")
    for length in range(len(parts), 0, -1):
        place = PROJECT.joinpath(*parts[:length])
        for path in place.with_suffix(".py"), place / "__init__.py":
            if path.exists():
                return path if defined_in(path) >= set(parts[length:]) else None
    return None


def missing_names(docstring: str) -> Iterator[str]:
    """
    Yield the files, headings and tests that a docstring names in vain.

    If the docstring names test modules, its tests must be in one of them.
    """
    named: list[Path] = []
    for name, heading in PATH.findall(docstring):
        paths = find_paths(name)
        named += paths
        if heading and not any(heading in anchors(path) for path in paths):
            yield f"{name}#{heading}"
        elif not paths:
            yield name
    for name in DOTTED.findall(docstring):
        if (path := find_module(name)) is None:
            yield name
        else:
            named.append(path)
    for case, test in TEST.findall(docstring):
        modules = [path for path in named if path.name.startswith("test_")]
        modules = modules or [p for p in find_paths("tests/") if p.suffix == ".py"]
        if not any(defined_in(path) >= {case or test, test} for path in modules):
            yield f"{case}.{test}" if case else test


def docstrings(path: Path) -> Iterator[str]:
    """Yield the docstrings of a module, including those of fields and constants."""
    for node in ast.walk(ast.parse(path.read_text("utf-8"))):
        match node:
            case ast.Expr(ast.Constant(str(text))):
                yield text


class DocstringTests(SynchronousTestCase):
    """A reader can follow each reference, and trust each example."""

    def test_each_named_test_module_and_page_exists(self) -> None:
        missing = [
            f"{path.relative_to(PROJECT)}: {name}"
            for path in [*sorted(PACKAGE.rglob("*.py")), FIRST_TEST]
            for docstring in docstrings(path)
            for name in missing_names(docstring)
        ]
        self.assertEqual(missing, [], "\n".join(missing))

    def test_a_wrong_name_is_found(self) -> None:
        here = "test_a_wrong_name_is_found"
        right = (
            "``core/versions.py`` ``core/`` ``concepts.md#the-primary`` "
            f"``twisted_kvs.tap.makeService`` ``{here}`` ``test_docstrings.py``"
        )
        self.assertEqual(list(missing_names(right)), [])
        for wrong in (
            *("ore/versions.py", "ore/", "old/concepts.md", "concepts.md#the-king"),
            *("twisted_kvs.tap.nothing", "tests.nothing", "test_of_no_module"),
            *("NoSuchTests", f"NoSuchTests.{here}", "deploy/nothing.sh"),
        ):
            self.assertEqual(list(missing_names(f"``{wrong}``")), [wrong])
        elsewhere = f"``{here}`` in ``tests/unit/runtime/test_timer.py``"
        self.assertEqual(list(missing_names(elsewhere)), [here])

    def test_examples_print_what_they_show(self) -> None:
        runner, report = doctest.DocTestRunner(), list[str]()
        for path in sorted(PACKAGE.rglob("*.py")):
            if ">>> " in path.read_text("utf-8"):
                name = ".".join(path.relative_to(PROJECT).with_suffix("").parts)
                tries = runner.tries
                for example in doctest.DocTestFinder().find(import_module(name)):
                    runner.run(example, out=report.append)
                self.assertGreater(runner.tries, tries, f"no example of {name} has run")
        self.assertGreater(runner.tries, 0)
        self.assertEqual(runner.failures, 0, "".join(report))
