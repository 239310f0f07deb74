"""What a release says about itself."""

from __future__ import annotations

import re
import runpy

from twisted.trial.unittest import SynchronousTestCase

from tests.support.sources import PROJECT
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.release import RELEASE
from twisted_kvs.storage.api import STORE_FORMAT

README = (
    "![A\npicture](docs/a.svg)[A](docs/a.md#b) [B](https://b.example)\n"
    "In a checkout, this:\npip install . &&"
)
METADATA = "[metadata]\nname = kvs\n"


class ReleaseTests(SynchronousTestCase):
    """There is one version, and the page on PyPI has no dead links."""

    def test_version(self) -> None:
        """Image, chart and changelog cannot read ``RELEASE``, so they repeat it."""
        dockerfile = (PROJECT / "Dockerfile").read_text("utf-8")
        self.assertEqual(re.findall(r"^ARG VERSION=(.+)", dockerfile, re.M), [RELEASE])
        chart = (PROJECT / "deploy/chart/Chart.yaml").read_text("utf-8")
        self.assertIn(f"\nversion: {RELEASE}\nappVersion: {RELEASE}\n", chart)
        changelog = (PROJECT / "CHANGELOG.md").read_text("utf-8")
        released = re.findall(
            r"^## (\S+) \((?:\d{4}-\d\d-\d\d|unreleased)\)\n\n(Protocol .+?)\.",
            changelog,
            re.M,
        )
        formats = f"Protocol version {PROTOCOL_VERSION}, store format {STORE_FORMAT}"
        self.assertEqual(released[:1], [(RELEASE, formats)])

    def test_description(self) -> None:
        """Relative links become absolute, or text as long as there is no address."""
        describe = runpy.run_path(str(PROJECT / "setup.py"))["describe"]
        rest = "[B](https://b.example)\nThis:\npip install kvs &&"
        self.assertEqual(describe(README, METADATA, "1.2"), f"A {rest}")
        urls = "project_urls =\n    Docs = https://d.example\n    Source = https://s.example/x/\n"
        at = "https://s.example/x"
        self.assertEqual(
            describe(README, METADATA + urls, "1.2"),
            f"![A\npicture]({at}/raw/v1.2/docs/a.svg)"
            f"[A]({at}/blob/v1.2/docs/a.md#b) {rest}",
        )

    def test_pypi_shows_how_to_install_from_pypi(self) -> None:
        """The README still has the words that ``describe`` replaces."""
        describe = runpy.run_path(str(PROJECT / "setup.py"))["describe"]
        page = describe((PROJECT / "README.md").read_text("utf-8"), METADATA, "1.2")
        self.assertIn("pip install kvs && .venv/bin/kvs demo", page)
        self.assertNotIn("checkout", page)
