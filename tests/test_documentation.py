"""The documentation's links and names, and whether a test runs each command."""

from __future__ import annotations

import re
from functools import lru_cache
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.simulation.excuses.events import Event
from twisted_kvs.simulation.excuses.promises import NO_ORDER, TWO_WINNERS

from .pages import (
    BLOCK,
    HEADING,
    PAGES,
    PROJECT,
    anchors,
    links,
    prints,
    read_commands,
)
from .sources import ROOTS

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
            for name in NAME.findall(OF_OTHERS.sub("", page.read_text("utf-8")))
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
