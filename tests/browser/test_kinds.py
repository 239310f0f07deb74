"""The page creates, filters and measures keys of every kind."""

from __future__ import annotations

from .case import MARKUP, NAMES, OneNodeCase

FETCH_LATE = """
await fetchValues((await fetchStates(arguments[0])).map(withName));
await run("keys", loadKeys);
"""
"""Fetches values as the list of changes does, but after a search has got them."""


class KindTests(OneNodeCase):
    """One node, without a Redis port."""

    def create(self, key: str, kind: str, text: str, first: str = "") -> None:
        """Fill in and save the form for a new key."""
        self.browser.click("New key")
        self.browser.fill("#new-key", key)
        self.browser.click_first(f"#kind [value={kind}]")
        if first:
            self.browser.fill("#first-name", first)
        self.browser.fill("#text", text)
        self.browser.click("Save")

    def submit(self, button: str, text: str) -> None:
        """Open a form with a button, and save a text in its last field."""
        self.browser.click(button)
        self.browser.fill("#member label:last-child > *", text)
        self.browser.click_first("#member-save")

    def test_new_keys(self) -> None:
        """A new key can be of any kind, and never changes one that exists."""
        kvs = self.open()
        for kind, text, first in (
            ("hash", MARKUP, "name"),
            ("set", MARKUP, ""),
            ("zset", MARKUP, "1.5"),
            ("list", MARKUP, ""),
            ("stream", f"a: {MARKUP}\nb: 2", ""),
        ):
            self.create(f"my-{kind}", kind, text, first)
            self.shows(f"#rows.of-{kind}", text, first)
        self.submit("Add entry", "c")
        self.shows("#entry-message", "Expected a name, a colon")
        self.browser.fill("#member textarea", "c: 3")
        self.browser.click_first("#member-save")
        self.shows("#rows", "c: 3")
        self.create("n", "counter", "5")
        self.shows("#value", "5")
        self.submit("Change", "-7")
        self.shows("#value", "-2")
        self.create("my-set", "set", "other")
        self.shows("#entry-message", "exists already")
        self.assertEqual(kvs.get("my-set"), [MARKUP])
        self.check_page()

    def test_rename(self) -> None:
        """A key gets a new name, unless another key has it."""
        kvs = self.open()
        kvs.put("old", '{"n":12345678901234567890}')
        kvs.put("taken", 1)
        self.open_key("old")
        self.shows("#value", '{\n  "n": 12345678901234567890\n}')
        self.submit("Rename", "taken")
        self.shows("#entry-message", "exists already")
        self.browser.fill("#member input", f"{MARKUP}\n")
        self.shows("#entry-title", MARKUP)
        self.assertEqual((kvs.get("old"), kvs.get("taken")), (None, 1))

    def test_descending(self) -> None:
        """A sorted set is shown from its highest score, also a large one."""
        self.open()
        for key, size in ("small", 3), ("large", 11_000):
            pairs = [word for n in range(size) for word in (n, f"m{n}")]
            self.commands(["ZADD", key, *pairs])
            self.open_key(key)
            if key == "small":
                self.browser.click_first("#descending")
            self.shows("#rows tbody tr", f"m{size - 1}")

    def test_sizes_and_kinds(self) -> None:
        """Keys are listed by size and by kind, also those that do not come whole."""
        kvs = self.open()
        self.load(range(1500))
        kvs.put("text", "ä" * 300)
        kvs.put("z/bytes", b"\xff" * 2_000_000)
        self.commands(
            ["RPUSH", "z/list", *["x" * 100] * 500],
            ["HSET", "hash", "name", "ada"],
            ["PFADD", "few", "a", "b", "c"],
        )
        self.browser.click_first("#order [value=size]")
        self.shows("#recent", "Searched 1,505 keys")
        self.assertEqual(self.browser.run(NAMES)[:3], ["z/bytes", "z/list", "text"])
        self.browser.run(FETCH_LATE, ["text", "z/bytes"])
        self.shows("#keys", "2\xa0MB", "\xa0kB", "600\xa0B")
        # The page asks for fewer values at once if they are too large together.
        self.check_page(413)
        self.browser.click_first("#only [value=hash]")
        self.shows_not("#keys", "z/list")
        self.shows("#keys", "hash", "7\xa0B")
        self.assertEqual(self.browser.run(NAMES), ["hash"])
        self.open_key("few")
        self.shows("#value", "A HyperLogLog of about 3 elements")

    def test_largest_of_many(self) -> None:
        """The search for the largest keys stops at its limit, and can go on."""
        self.open(has_view=True).put("z", "the largest")
        self.load(range(100_000))
        self.browser.click_first("#order [value=size]")
        self.shows("#recent", "Searched the first 100,000 keys", within_s=120)
        self.browser.click("Search further")
        self.shows("#keys li + li", "the largest")

    def test_delete_matches(self) -> None:
        """The keys that a pattern has found are deleted, and no others."""
        kvs = self.open()
        self.load(range(30))
        self.browser.fill("#prefix", "k*7")
        self.shows("#pages", "Delete these 3 keys")
        self.browser.click("Delete these 3 keys")
        self.browser.accept()
        self.shows("#keys", "No key matches this")
        self.assertEqual(len(list(kvs.keys("k"))), 27)
