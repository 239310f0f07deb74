"""The manual's table of tested applications says only what programs show."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

from twisted.trial.unittest import SynchronousTestCase

from .programs import HERE, find_programs

PROJECT = HERE.parent.parent
LINK = re.compile(r"\[(.*?)\]\(\.\./\.\./tests/apps/(.*?)\)")


class Row(NamedTuple):
    """What the table says about one piece of software."""

    name: str
    program: Path
    version: str
    works: bool
    configuration: list[str]


def read_table() -> list[Row]:
    """Return the rows; one that names several programs is repeated for each."""
    page = (PROJECT / "docs/reference/redis-compatibility.md").read_text("utf-8")
    section = page.partition("## Tested applications\n")[2].partition("\n## ")[0]
    rows = []
    for line in re.findall(r"^\|.*", section, re.MULTILINE)[2:]:
        _, software, versions, works, configuration, _, _ = line.split("|")
        links = LINK.findall(software)
        named = [(name, path) for names, path in links for name in names.split(", ")]
        lines = re.findall("`(.*?)`", configuration)
        for (name, path), version in zip(named, versions.split(","), strict=True):
            rows.append(Row(name, HERE / path, version.strip(), "yes" in works, lines))
    return rows


def squeezed(text: str) -> str:
    """Return a text without its layout and its capitals."""
    return "".join(text.lower().split())


class TableTests(SynchronousTestCase):
    """A reader can trust each row."""

    def test_programs(self) -> None:
        """Each row has a program, and each program a row that says that it works."""
        faults = find_programs("*/partition.*", "collections/*", "defaults/*")
        programs = [path for path in find_programs("*/*") if path not in faults]
        self.assertEqual(
            {(row.program, row.works) for row in read_table()},
            {(path, True) for path in programs},
        )

    def test_configuration(self) -> None:
        """The program of a row names its software, and has its configuration."""
        for row in read_table():
            shared = row.program.parent.glob("common.*")
            texts = [path.read_text("utf-8") for path in (row.program, *shared)]
            for line in row.name, *row.configuration:
                self.assertTrue(squeezed(line) in squeezed("".join(texts)), (row, line))

    def test_versions(self) -> None:
        """The versions that do not come from Debian are those that are installed."""
        lists = HERE / "requirements.txt", PROJECT / "noxfile.py"
        text = "".join(path.read_text("utf-8") for path in lists).lower()
        pinned = dict(re.findall(r"([\w.-]+)==?([\d.]+)", text))
        for row in read_table():
            is_debians = row.program.suffix in (".php", ".rb")
            if not is_debians and row.program.parent.name != "tools":
                self.assertEqual(pinned.get(row.name.lower()), row.version, row.name)
