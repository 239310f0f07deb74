"""The page for browsers."""

from __future__ import annotations

import re

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.web.web_ui import build_web_ui


class PageTests(SynchronousTestCase):
    """What protects the page from keys, values and other sites."""

    def test_policy(self) -> None:
        """Only the page's own scripts run, and no other site can embed the page."""
        policy = dict(build_web_ui().headers)["Content-Security-Policy"]
        self.assertIn("default-src 'none'", policy)
        self.assertIn("frame-ancestors 'none'", policy)
        self.assertNotIn("unsafe", policy)

    def test_loads_nothing(self) -> None:
        """The page is complete: it works without access to the internet."""
        text = build_web_ui().body.decode()
        self.assertEqual(re.findall(r"""(?:src|href)=["'](?!#|data:)""", text), [])

    def test_no_sinks(self) -> None:
        """The page never turns text into markup or code."""
        text = build_web_ui().body.decode()
        sinks = r"innerHTML\s*\+?=[^=]|outerHTML|insertAdjacentHTML|eval\(|Function\("
        self.assertEqual(re.findall(sinks, text), [])

    def test_names_of_nodes(self) -> None:
        """An address cannot add markup to the page."""
        text = build_web_ui(('a:1"><script>',)).body.decode()
        self.assertIn('data-nodes="a:1&quot;&gt;&lt;script&gt;"', text)
