"""Each library that the project imports is named in setup.cfg."""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterable, Iterator
from configparser import ConfigParser
from pathlib import Path

from packaging.utils import canonicalize_name
from twisted.trial.unittest import SynchronousTestCase

from tests.support.sources import PROJECT

OUR_PACKAGES = {"bench", "chain", "line", "run", "tests", "twisted_kvs"}
"""``chain``, ``line`` and ``run`` belong to the example with shops."""
DISTRIBUTIONS = {
    "jwt": "PyJWT",
    "OpenSSL": "pyOpenSSL",
    "yaml": "PyYAML",
    "zope": "zope.interface",
}
"""The libraries whose modules have another name."""


def imports(source: str) -> Iterator[str]:
    """Yield the top-level package of each absolute import."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            yield node.module.partition(".")[0]


def undeclared(paths: Iterable[Path], *extras: str) -> set[str]:
    """Return the imported libraries that neither the package nor these extras need."""
    config = ConfigParser()
    config.read(PROJECT / "setup.cfg", "utf-8")
    lists = [config["options"]["install_requires"]]
    lists += [config["options.extras_require"][extra] for extra in extras]
    declared = set(
        map(canonicalize_name, re.findall(r"(?m)^[\w.-]+", "\n".join(lists)))
    )
    imported = {name for path in paths for name in imports(path.read_text("utf-8"))}
    return {
        name
        for name in imported - sys.stdlib_module_names - OUR_PACKAGES
        if canonicalize_name(DISTRIBUTIONS.get(name, name)) not in declared
    }


def modules_in(*folders: str) -> set[Path]:
    """Return the paths of all modules in some folders of the project."""
    return {path for folder in folders for path in (PROJECT / folder).rglob("*.py")}


class DependencyTests(SynchronousTestCase):
    """A library that only another library brings may be gone in its next release."""

    def test_the_package_needs_no_extra(self) -> None:
        """Only pytest itself imports its plugin."""
        plugin = {PROJECT / "twisted_kvs/pytest_plugin.py"}
        others = modules_in("twisted_kvs", "twisted") - plugin
        self.assertEqual((undeclared(others), undeclared(plugin)), (set(), {"pytest"}))

    def test_the_tools_need_only_the_extras(self) -> None:
        """The applications in tests/apps have their own list and venv."""
        paths = modules_in(".ci", "bench", "deploy", "docs", "examples", "tests")
        paths = paths - modules_in("tests/apps") | {PROJECT / "noxfile.py"}
        self.assertEqual(undeclared(paths, "test", "dev", "docs", "deploy"), set())

    def test_an_undeclared_library_is_found(self) -> None:
        self.assertEqual(undeclared([Path(__file__)]), {"packaging"})
        source = "import a.b, c  # Why.\nfrom d.e import f\nfrom .g import h"
        self.assertEqual(list(imports(source)), ["a", "c", "d"])
