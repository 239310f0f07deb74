"""The documentation's links, names and generated parts, and who runs its commands."""

from __future__ import annotations

import re
from difflib import unified_diff
from functools import lru_cache
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.manual.marks import (
    GENERATED,
    LIMITS,
    REFERENCE,
    documented_names,
    regenerate,
)
from tests.support.pages import (
    BLOCK,
    HEADING,
    PAGES,
    anchors,
    links,
    prints,
    read_commands,
)
from tests.support.sources import PROJECT, ROOTS
from twisted_kvs import client
from twisted_kvs.commands.command import UNPAUSED_ARGUMENTS_MAX
from twisted_kvs.commands.table import KEY_COMMANDS
from twisted_kvs.simulation.excuses.events import Event
from twisted_kvs.simulation.excuses.promises import NO_ORDER, TWO_WINNERS

README_BYTES_MAX = 8 * 1024
"""The README introduces; whatever does not fit has a page in docs/."""
SETTING = re.compile(r"demo|new cluster|containers|no, .+")
NAME = re.compile(
    r"`([a-z][\w/]*(?:/|\.py)|[A-Z][a-z]\w*\.\w+|-*\w+[_-]\w+|[A-Z][a-z]\w+)[`(]"
)
"""Files and folders, members of classes, settings, functions and classes, in code."""
OF_OTHERS = re.compile(rf"{BLOCK.pattern}|^\| \[[^\n]*/tests/apps/[^\n]*", BLOCK.flags)
"""Blocks, and the rows that ``tests/apps/test_table.py`` checks."""
ELSEWHERE = {
    "Agent",
    "Allow",
    "Dockerfile",
    "LoopingCall",
    "MALLOC-STATS",
    "NODE_EXTRA_CA_CERTS",
    "TWINE_PASSWORD",
    "client_max_body_size",
    "commit_delay",
    "dist/",
    "openapi-generator",
    "proxy_buffer_size",
    "redis-benchmark",
    "tasks.py",
}
"""Names of other programs and formats, and of files that readers make."""


@lru_cache(maxsize=4096)
def exists(name: str, code: str) -> bool:
    """Whether code, with the path above each file, has what a page names."""
    if name.endswith(("/", ".py")):
        return f"/{name}" in code
    if "." in name:
        owner, member = name.split(".")
        bodies = re.findall(rf"\nclass {owner}\b(?s:.*?)(?=\nclass |\Z)", code)
        return any(re.search(rf"\b{member}\b", body) for body in bodies)
    if re.fullmatch(r"[A-Z][a-z]\w+", name):
        return re.search(rf"\nclass {name}\b", code) is not None
    # Options and their variables are made from the names of settings.
    setting = name.removeprefix("KVS_").strip("-").replace("-", "_").lower()
    return name.removesuffix("_total") in code or setting in code


class PageTests(SynchronousTestCase):
    """Readers can follow each link and paste each command."""

    def test_links(self) -> None:
        """Each link to a file or a heading of the repository finds it."""
        broken = []
        for page in PAGES:
            for link in links(page):
                path, _, anchor = link.partition("#")
                target = page.parent / path if path else page
                if not target.exists() or (anchor and anchor not in anchors(target)):
                    broken.append(f"{page.name}: {link}")
        self.assertEqual(broken, [])

    def test_index(self) -> None:
        """The index links each page of the four parts."""
        docs = PROJECT / "docs"
        listed = {docs / link for link in links(docs / "index.md")}
        pages = set(docs.glob("*/*.md"))
        self.assertLessEqual(pages, listed)
        self.assertLessEqual(pages, set(PAGES))

    def test_names(self) -> None:
        """Files, classes, functions and settings that a page names exist."""
        paths = {path for root in ROOTS for path in (PROJECT / root).rglob("*.py")}
        paths.add(PROJECT / "noxfile.py")
        code = "".join(
            f"{path}\n{path.read_text('utf-8')}" for path in paths - {Path(__file__)}
        )
        unknown = {
            f"{page.name}: {name}"
            for page in PAGES
            if page.name != "CHANGELOG.md"
            for name in NAME.findall(
                OF_OTHERS.sub("", REFERENCE.sub("", page.read_text("utf-8")))
            )
            if name not in ELSEWHERE and not exists(name, code)
        }
        self.assertEqual(unknown, set())

    def test_settings(self) -> None:
        """A mark above each block of commands says where a test runs it, or why not."""
        blocks = [block for page in PAGES for block in read_commands(page)]
        unknown = [b.place for b in blocks if not SETTING.fullmatch(b.setting)]
        self.assertEqual(unknown, [])

    def test_readme_is_short(self) -> None:
        """The README has at most 8 KB."""
        size = (PROJECT / "README.md").stat().st_size
        self.assertLessEqual(size, README_BYTES_MAX)

    def test_events(self) -> None:
        """The guarantees name the events by which the simulator's checkers excuse."""
        text = (PROJECT / "docs/guide/guarantees.md").read_text("utf-8")
        section = text.partition("\n## Events\n")[2].partition("\n## ")[0]
        self.assertEqual([name.lower() for name in HEADING.findall(section)], [*Event])
        for promise, causes in ("One winner", TWO_WINNERS), ("One order", NO_ORDER):
            [events] = re.findall(
                rf"^\| \*\*\[{promise}.*\|(.*)\|$", text, re.MULTILINE
            )
            named = set(re.findall(r"\[(.*?)\]", events))
            # These two end all such checks.
            destructive = {Event.LOST_WRITE, Event.STALE_NODE}
            self.assertEqual(named, {c.event for c in causes} | destructive, promise)

    def test_output_is_compared(self) -> None:
        """Tokens and times may differ from what a page shows, names and values not."""
        shown = '{"value": "a", "node_id": 0, "causal_payload": "v1.AQ4x..."}\n'
        printed = '{"value":"a","node_id":2,"causal_payload":"v1.Bx-_.9"}{"value":"b"}'
        self.assertTrue(prints(printed, shown))
        self.assertTrue(prints(printed, '{"value": "a", ...}'))
        self.assertFalse(prints(printed, shown.replace('"a"', '"c"')))
        self.assertFalse(prints(printed, shown.replace("value", "val")))


class GeneratedPartTests(SynchronousTestCase):
    """The limits and the Python reference say what the code does."""

    def test_pages_are_up_to_date(self) -> None:
        for page in GENERATED:
            text = page.read_text("utf-8")
            changes = unified_diff(text.split("\n"), regenerate(text).split("\n"), n=0)
            if report := "\n".join(changes):
                self.fail(f"{page.name}: run python -m tests.manual\n{report}")

    def test_a_number_is_written_in_the_unit_of_the_page(self) -> None:
        for old, expression, new in (
            ("1", "core.keys.databases.DATABASES", "16"),
            ("1 KiB", "core.settings.MIB * 4", "4,096 KiB"),
            ("9.9 MiB", "2**20 * 1.59", "1.5 MiB"),
            ("1,000 ms", "0.3", "300 ms"),
            ("1 s", "30.0", "30 s"),
        ):
            mark = f"<!-- = {expression} -->"
            self.assertEqual(regenerate(f"| {old}{mark} |"), f"| {new}{mark} |")
        self.assertRaises(ValueError, regenerate, "| many<!-- = 5 --> |")

    def test_each_class_of_the_client_library_is_described(self) -> None:
        names = {
            name.removeprefix("twisted_kvs.client.") for name in documented_names()
        }
        self.assertEqual(set(client.__all__) - names, {"Value"})

    def test_commands_with_fewer_arguments_are_named(self) -> None:
        page = LIMITS.read_text("utf-8")
        [notes] = re.findall(r"UNPAUSED_ARGUMENTS_MAX -->(.*)", page)
        limited = {
            entry.name.upper()
            for entry in KEY_COMMANDS.values()
            if entry.arguments_max == UNPAUSED_ARGUMENTS_MAX
            and not entry.name.startswith("kvs.")  # Only nodes send these.
        }
        self.assertEqual(set(re.findall(r"`(\w+)`", notes)), limited)
