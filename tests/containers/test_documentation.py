"""The documentation's commands for a Docker engine."""

from __future__ import annotations

from tests.support.pages import pages_with

from .page_case import README, PageCase


class DockerTests(PageCase):
    """The commands do what the pages say."""

    def test_pages(self) -> None:
        """All but the README."""
        pages = [one for one in pages_with("containers") if README not in one[0].place]
        self.assertNotEqual(pages, [])
        for page in pages:
            self.run_page(page, {})
