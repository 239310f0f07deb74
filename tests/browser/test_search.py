"""The page's search by pattern."""

from __future__ import annotations

from twisted_kvs.client import Client
from twisted_kvs.core.keys.globs import matcher

from .case import NAMES, OneNodeCase

MATCHES = """const [pattern, names] = arguments;
return names.filter((name) => compilePattern(pattern).test(toUtf8(name)))"""


class SearchTests(OneNodeCase):
    """Keys are found by the glob patterns of Redis."""

    def test_patterns(self) -> None:
        """A pattern finds what KEYS finds, also with many stars and odd names."""
        self.open()
        names = ["", "a", "ab", "a.b", "a*b", "a\nb", "a\\b", "ä", "]", "-", "a" * 99]
        for pattern in (
            *(
                "*",
                "?",
                "??",
                "a*",
                "*b",
                "a?b",
                "a.*",
                r"a\*b",
                r"a\\*",
                "**a*",
                "ä*",
            ),
            *("[a-c]", "[c-a]b", "[^a]*", r"[\]]", r"[b\-z]", "[]", "*a" * 20 + "*b"),
        ):
            expected = [one for one in names if matcher(pattern.encode())(one.encode())]
            found = self.browser.run(MATCHES, pattern, names)
            self.assertEqual(found, expected, pattern)

    def test_all_keys(self) -> None:
        """Names of any bytes are listed by default; a folder's name is no pattern."""
        self.open().put("a[1]:x", 1)
        kvs = Client(self.nodes[0].name, db=0)
        self.addCleanup(kvs.close)
        kvs.put(b"b\xff", 1)
        self.shows("#keys", r"b\xff", "a[1]:")
        self.browser.click("a[1]:")
        self.shows("#folder", "a[1]:")
        self.browser.find("#prefix").send_keys("?")
        self.shows("#keys", "a[1]:x")
        self.browser.fill("#prefix", r"*\xff")
        self.shows("#keys", r"b\xff")
        self.shows_not("#changes", "a[1]:x")
        self.assertEqual(self.browser.run(NAMES), [r"b\xff"])
        self.check_page()

    def test_pages(self) -> None:
        """Each match is on one page, and the results of a long search stay current."""
        kvs = self.open()
        self.load(range(2500))
        self.browser.fill("#prefix", "k*[0-6]?7")
        self.shows("#keys", "k001297")
        found = self.browser.run(NAMES)
        self.browser.click("Next page")
        self.shows("#keys", "k002497")
        found += self.browser.run(NAMES)
        wanted = [f"k{n:06}" for n in range(7, 2500, 10) if n % 1000 < 700]
        self.assertEqual(found, wanted)
        kvs.delete("k002497")
        self.shows_not("#keys", "k002497")
        kvs.put("k9007", 1)
        self.browser.find("#prefix").send_keys("x\n")
        self.shows("#keys", "No key matches this")
        self.shows("#recent", "Searched 2,500 keys")
