"""Links to pages from before the manual had four parts lead to the new places."""

from __future__ import annotations

import json
import re
import runpy
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from tests.selection import slow

from .pages import PAGES, PROJECT, links
from .sources import ROOTS

DOCS = PROJECT / "docs"
OLD = """
    configuration deployment guarantees kubernetes operations production
    releasing security testing tls
"""
"""Named by the package, the Dockerfile or a file in deploy/ of an older release."""
SIGNPOSTS = [DOCS / f"{name}.md" for name in OLD.split()]


class OldPageTests(SynchronousTestCase):
    """The paths in the files of older releases keep working."""

    def test_repository(self) -> None:
        """Each old file links the pages that have its text now."""
        for signpost in SIGNPOSTS:
            targets = {DOCS / link for link in links(signpost)}
            self.assertNotEqual(targets, set(), signpost)
            self.assertLessEqual(targets, set(PAGES), signpost)

    def test_site(self) -> None:
        """Each old address redirects; an anchor goes to the page with its section."""
        found = {}
        with TemporaryDirectory() as site:
            Path(site, "docs").mkdir()
            runpy.run_path(str(DOCS / "redirects.py"))["write_redirects"](Path(site))
            for page in Path(site, "docs").iterdir():
                [pages] = re.findall(r"const pages = (.*);", page.read_text("utf-8"))
                found[page.stem] = json.loads(pages)
        self.assertEqual(sorted(found), OLD.split())
        for name, anchor, new in [
            ("tls", "", "operations/tls"),
            ("operations", "", "operations/monitoring"),
            ("operations", "#the-disk-is-full", "operations/troubleshooting"),
        ]:
            self.assertEqual(found[name][anchor], f"{new}.html")

    @slow
    def test_not_used(self) -> None:
        """Pages, code and deployment files name pages that exist, not old ones."""
        linked = {
            (page.parent / link.partition("#")[0]).resolve()
            for page in PAGES
            for link in links(page)
        }
        files = [path for root in ROOTS for path in (PROJECT / root).rglob("*.py")]
        files += [path for path in (PROJECT / "deploy").rglob("*") if path.is_file()]
        for path in {*files, *PAGES} - {PROJECT / "tests/test_release.py"}:
            text = path.read_text("utf-8", "replace")
            named = re.findall(r"(?<![\w/])docs/[a-z/-]+\.md", text)
            linked.update((PROJECT / name).resolve() for name in named)
        self.assertEqual(linked & {path.resolve() for path in SIGNPOSTS}, set())
        self.assertEqual({path for path in linked if not path.exists()}, set())
