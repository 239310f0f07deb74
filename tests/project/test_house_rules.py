"""
The rules of our house style that neither ruff nor import-linter can check.

Most rules are a regular expression that finds what breaks them.  A file is one text:
its path on the first line, then its source, in the form that ``ruff format`` gives it.
"""

from __future__ import annotations

import ast
import re
from collections import Counter
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from twisted.trial.unittest import SynchronousTestCase

from tests.support.ownership import Modules, set_from_outside, shared_private_state
from tests.support.sources import PROJECT, ROOTS

TEST = 'tests/unit/test_it.py\n    {} test_it(self) -> {}:\n        """{}"""\n'


class Rule(NamedTuple):
    """A fault, where and how to find it, a text that has it, and one that does not."""

    fault: str
    where: str
    pattern: str
    breaks: str
    keeps: str


RULES = (
    Rule(
        "a peer's state changes only through the methods of PeerState",
        "twisted_kvs/",
        r"\bof\(\w+\)\.\w+ [-+|]?= ",
        "twisted_kvs/node.py\nreplica_set.of(peer).place = 0\n",
        "twisted_kvs/node.py\nif replica_set.of(peer).place == 0:\n",
    ),
    Rule(
        "a silenced finding needs a reason",
        "",
        r"# (?:type: ignore\[.*?\]|noqa: [A-Z\d, ]+|pragma: no cover)\W*$",
        "twisted_kvs/node.py\nx = 1  # noqa: E501, F401\n",
        "twisted_kvs/node.py\nx = 1  # noqa: E501  # why it is\n",
    ),
    Rule(
        "an __init__.py holds a docstring only",
        r"twisted_kvs/(?!client/).*__init__\.py",
        r'\A.*\n(?!"""[^"]+"""\n*\Z)',
        'twisted_kvs/core/__init__.py\n"""Doc."""\nfrom .view import View\n',
        'twisted_kvs/core/__init__.py\n"""Doc."""\n',
    ),
    Rule(
        "nodes of one process must not share state of a module",
        "twisted_kvs/",
        r"^(?!__all__)(?:_?[a-z]\w*.* = [\[{]|\w+\b.* = "
        r"[\w.]*\b(?:count|defaultdict|deque|dict|list|set|Event|Lock|Random)\()",
        "twisted_kvs/node.py\n_seen: dict[str, int] = {}\n",
        "twisted_kvs/node.py\nKINDS = {1: 2}\ndef f():\n    seen = {}\n",
    ),
    Rule(
        "the core opens no file and makes no chance of its own",
        "twisted_kvs/core/",
        r"(?<![\w.])(?:open|input|random\.Random)\(",
        "twisted_kvs/core/cluster/view.py\nrandom.Random(1).random()\n",
        "twisted_kvs/core/cluster/view.py\ndef reopen(rng: random.Random):\n",
    ),
    Rule(
        "only links know of shops: ask the table of rules for keys",
        "twisted_kvs/(?:commands|eviction|requests|resp|web/bulk)/",
        r"(?i:shop|head.office|mirror)|(?<![a-z])link(?:s|ed)?(?![a-z/-])|Link[A-Z]",
        "twisted_kvs/eviction/room.py\nif settings.link:\n",
        "twisted_kvs/eviction/room.py\nunlink()  # See links/test_room.py.\n",
    ),
    Rule(
        "only tests with real processes open ports",
        "tests/(?:cluster|slow|support|unit)/",
        r"^ *(?:from|import) socket\b",
        "tests/cluster/test_node.py\nimport socket\n",
        "tests/process/test_node.py\nimport socket\n",
    ),
    Rule(
        "no module imports a test module: move what is shared to a support module",
        "",
        r"^ *(?:(?:from|import) [\w.]*\btest_"
        r"|from \S+ import (?:\([^)]*|.*)\btest_)",
        "tests/cluster/test_node.py\nfrom . import (\n    fakes,\n    test_tap,\n)\n",
        "tests/test_node.py\nfrom .fakes import latest_tap\nBY = 'tests.test_tap'\n",
    ),
    Rule(
        "a SynchronousTestCase never awaits an async test",
        "tests/(?:cluster|slow|unit)/",
        r"^    async def test_",
        TEST.format("async def", "None", "It holds."),
        TEST.format("def", "None", "It holds."),
    ),
    Rule(
        "a seed loses its case: write the scenario",
        "tests/",
        r"\b(?:(?:draw\w*|plan)\(|seed=|seed: int = )\d{3}",
        "tests/cluster/test_node.py\nrun(draw(904005420))\n",
        "tests/cluster/test_node.py\nfor seed in range(300): run(draw(seed))\n",
    ),
    Rule(
        "trial never runs a Machine.TestCase: call run_state_machine_as_test",
        "tests/",
        r"^\w+ = \w+\.TestCase$",
        "tests/cluster/test_node.py\nMachineTests = Machine.TestCase\n",
        "tests/cluster/test_node.py\nrun_state_machine_as_test(Machine)\n",
    ),
)


def find_faults(text: str) -> Iterator[str]:
    """Say where a file, with its path on the first line, breaks which rules."""
    path = text.partition("\n")[0]
    for rule in RULES:
        if re.match(rule.where, path):
            for found in re.finditer(rule.pattern, text, re.MULTILINE):
                line = max(1, text.count("\n", 0, found.start()))
                yield f"{path}:{line}: {rule.fault}"


class HouseRuleTests(SynchronousTestCase):
    """The project keeps the rules, and each rule can fail."""

    def test_project_keeps_the_rules(self) -> None:
        """No file breaks a rule, but this one, which shows how to."""
        paths = [path for root in ROOTS for path in (PROJECT / root).rglob("*.py")]
        self.assertIn(Path(__file__), paths)
        faults = [
            fault
            for path in sorted(set(paths) - {Path(__file__)})
            for fault in find_faults(f"{path.relative_to(PROJECT)}\n{path.read_text()}")
        ]
        self.assertEqual(faults, [], "\n".join(faults))

    def test_class_names_are_unique(self) -> None:
        """A class name means one thing in each package below ``twisted_kvs``."""
        package = PROJECT / "twisted_kvs"
        names = Counter(
            (path.relative_to(package).parts[0], name)
            for path in package.rglob("*.py")
            for name in set(re.findall(r"^class (\w+)", path.read_text(), re.MULTILINE))
        )
        shared = [name for name, count in names.items() if count > 1]
        self.assertEqual(shared, [])

    def test_rules_can_fail(self) -> None:
        """Each rule finds the text that breaks it, and nothing in the one beside."""
        for rule in RULES:
            path = rule.breaks.partition("\n")[0]
            self.assertEqual(
                list(find_faults(rule.breaks)), [f"{path}:1: {rule.fault}"]
            )
            self.assertEqual(list(find_faults(rule.keeps)), [], rule.fault)


@lru_cache(maxsize=1)
def _modules() -> Modules:
    """Parse the package, but not the simulator, which looks into nodes as tests do."""
    package = PROJECT / "twisted_kvs"
    paths = set(package.rglob("*.py")) - set(package.glob("simulation/**/*.py"))
    return {
        path.relative_to(package).as_posix(): ast.parse(path.read_text("utf-8"))
        for path in sorted(paths)
    }


def _beside_a_part(source: str) -> Modules:
    part = "class Part:\n def __init__(self): self._count = self.size = 0"
    record = "class Record:\n length: int"
    return {"part.py": ast.parse(f"{part}\n{record}"), "user.py": ast.parse(source)}


class OwnershipTests(SynchronousTestCase):
    """The module of a class shows all that can happen to its state."""

    def test_private_state_stays_in_its_module(self) -> None:
        """
        No class uses a private attribute of a class in another module.

        In the client an underscore only keeps a name out of the public interface.
        """
        faults = shared_private_state(_modules())
        self.assertEqual([one for one in faults if not one.startswith("client/")], [])

    def test_no_attribute_is_set_from_outside(self) -> None:
        """A part changes a collaborator, and gives it callbacks, only by calling it."""
        self.assertEqual(list(set_from_outside(_modules())), [])

    def test_rules_can_fail(self) -> None:
        """Each search finds the code that breaks its rule, and not the code beside."""
        for search, breaks, keeps in (
            (shared_private_state, "self._count += 1", "self._own = self.size"),
            (shared_private_state, "other._count", "other._replace()"),
            (set_from_outside, "self._part.size = 1", "self._record.length = 1"),
            (set_from_outside, "other.on_end = print", "self.on_end = print"),
            (set_from_outside, "other.on_end.append(print)", "other.when_ended(print)"),
        ):
            for line, count in (breaks, 1), (keeps, 0):
                source = f"class User(Part):\n def use(self, other): {line}"
                self.assertEqual(len(list(search(_beside_a_part(source)))), count, line)
