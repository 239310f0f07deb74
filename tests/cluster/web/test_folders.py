"""Lists with several delimiters, at the proxy of a simulated cluster."""

from __future__ import annotations

from tests.support.web.metrics_case import MetricsCase

BOTH = b"/v1/keys?delimiters=/:"


class DelimiterTests(MetricsCase):
    """Keys with a colon and a slash."""

    def test_either_character(self) -> None:
        """A folder ends at the first of the delimiters."""
        self.open(4, at=3)
        for key in (b"a/b:c", b"a:b/c", b"a:c", b"b"):
            self.ask(b"PUT", b"/v1/raw/" + key, b"1")
        page = self.ask(b"GET", b"/v1/keys?delimiters=:").json
        self.assertEqual(page["prefixes"], ["a/b:", "a:"])
        page = self.ask(b"GET", BOTH).json
        self.assertEqual(page["prefixes"], ["a/", "a:"])
        self.assertEqual([entry["key"] for entry in page["keys"]], ["b"])
