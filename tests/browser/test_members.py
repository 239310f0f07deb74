"""The page's tables for hashes, sets, sorted sets, lists and streams, and its TTLs."""

from __future__ import annotations

import json

from tests.process.harness import wait_until
from twisted_kvs.client import backup

from .case import MARKUP, SEEN_S, OneNodeCase

ROWS = """return [...document.querySelectorAll("#rows tbody tr")].map((row) =>
    [...row.querySelectorAll("bdi")].map((cell) => cell.textContent))"""
POP_AFTER_CHECK = """
const read = readMember;
readMember = async (seen) => {
    readMember = read;
    const found = await read(seen);
    await runWrites(seen.key, [["LPOP"]]);
    return found;
};
"""
"""Moves a list once, between the page's check of an element and its write."""


class TableTests(OneNodeCase):
    """Members are shown in pages, and changed one at a time."""

    def has_rows(self, *rows: list[str]) -> None:
        """Wait until the table has exactly these rows."""
        wait_until(f"rows {rows}", lambda: self.browser.run(ROWS) == [*rows], SEEN_S)

    def edit(self, row: int) -> None:
        """Open the form of a row of the table, counted from 0."""
        self.browser.click_first(f"#rows button[value='{row}']")

    def save(self, *texts: str | None, refusal: str = "") -> None:
        """Fill the fields of the form, except those with None, and save it."""
        for number, text in enumerate(texts, 1):
            if text is not None:
                self.browser.fill(f"#member label:nth-child({number}) > *", text)
        self.browser.click_first("#member-save")
        if refusal:
            self.shows("#entry-message", refusal)
        else:
            wait_until("it is saved", self.browser.find("#view").is_displayed, SEEN_S)

    def remove(self, row: int) -> None:
        """Remove a row of the table, counted from 0."""
        self.edit(row)
        self.browser.click("Remove")
        self.browser.accept()

    def test_hash(self) -> None:
        """A field of any bytes is edited; only a change of that field interferes."""
        kvs = self.open()
        kvs.run(["HSET", "h", MARKUP, MARKUP, "__proto__", b"\xff\r\n\\x41"])
        self.open_key("h")
        self.has_rows([MARKUP, MARKUP], ["__proto__", "\\xff\\x0d\n\\x5cx41"])
        self.check_page()
        self.edit(1)
        self.check_page()
        kvs.run(["HSET", "h", MARKUP, "other"])
        self.browser.find("#member textarea").send_keys("ä")
        self.browser.click("New key")
        self.shows("#entry-message", "Save or cancel this first")
        self.save("b")
        self.has_rows([MARKUP, "other"], ["b", "\\xff\\x0d\n\\x5cx41ä"])
        self.assertEqual(kvs.run(["HGET", "h", "b"]), [b"\xff\r\n\\x41\xc3\xa4"])
        self.edit(1)
        kvs.run(["HSET", "h", "b", "theirs"])
        self.save(None, "mine", refusal="theirs")
        self.assertEqual(kvs.run(["HGET", "h", "b"]), ["theirs"])
        self.save()
        self.remove(0)
        self.has_rows(["b", "mine"])
        self.browser.click("Add field")
        self.save("b", "new", refusal="This field exists already")
        self.save("c")
        self.has_rows(["b", "mine"], ["c", "new"])

    def test_ttls_of_fields(self) -> None:
        """The table says when a field expires, and an edit keeps that time."""
        kvs = self.open()
        kvs.run(["HSET", "h", "a", "1", "b", "2"])
        kvs.run(["HEXPIREAT", "h", 4_000_000_000, "FIELDS", 1, "a"])
        self.open_key("h")
        self.shows("#rows", "2096-10-0")
        self.edit(0)
        self.save("c", "3")
        times = kvs.run(["HEXPIRETIME", "h", "FIELDS", 2, "b", "c"])
        self.assertEqual(times, [[-1, 4_000_000_000]])

    def test_sets(self) -> None:
        """Members are sorted by score, found and renamed; the key keeps its TTL."""
        kvs = self.open()
        kvs.run(["ZADD", "z", *(word for n in range(50) for word in (-n / 10, n))])
        kvs.run(["ZADD", "z", "inf", "top"], ["SADD", "s", "a"], ["EXPIRE", "s", 900])
        self.open_key("z")
        self.shows("#total", "Sorted set: 51 members")
        self.shows("#rows tbody tr", "-4.9")
        self.browser.click("Last")
        self.shows("#rows tbody tr:last-child", "top")
        for member, score in (("top", "inf"), ("30", "-3"), ("31", "-3.1")):
            self.browser.fill("#find", member)
            self.has_rows([member, score])
            self.edit(0)
            self.save(None, "much", refusal="not a valid float")
            self.save(None, "2.5")
            self.has_rows([member, "2.5"])
        self.open_key("s")
        self.has_rows(["a"])
        self.edit(0)
        self.save("b")
        self.has_rows(["b"])
        self.shows("#about", "expires at")
        self.remove(0)
        self.shows("#edit", "Write a value")

    def test_large_values(self) -> None:
        """A value that does not come whole is read page by page, and searched."""
        kvs = self.open()
        lines = [
            {"key": kind[0], "kind": kind, "offset": some.start}
            | {"value": {f"m*{n}": convert(n) for n in some}}
            for kind, convert in (("hash", str), ("zset", int))
            for some in (range(10_000), range(10_000, 11_000))
        ]
        backup.load(kvs, ["\n".join(map(json.dumps, lines)).encode()])
        self.open_key("h")
        self.shows("#keys", "11,000 fields")
        self.shows("#total", "Hash: 11,000 fields")
        pages = [self.browser.run(ROWS)]
        for _ in range(4):
            self.browser.click("Next")
            wait_until("it turns", lambda: self.browser.run(ROWS) != pages[-1], SEEN_S)
            pages.append(self.browser.run(ROWS))
        self.assertEqual(len({name for page in pages for name, _ in page}), 100)
        self.browser.click("Previous")
        self.has_rows(*pages[-2])
        self.browser.fill("#find", "*7777")
        self.has_rows(["m*7777", "7777"])
        self.edit(0)
        self.save(None, "new")
        self.has_rows(["m*7777", "new"])
        self.open_key("z")
        self.shows("#total", "Sorted set: 11,000 members")
        self.browser.click("Last")
        self.shows("#rows tbody tr:last-child", "m*1099910999")
        self.browser.fill("#find", "*7777")
        self.has_rows(["m*7777", "7777"])
        self.check_page()

    def test_long_list(self) -> None:
        """Any part of a long list is shown, and only the chosen element changes."""
        kvs = self.open()
        for _ in range(100):
            kvs.run(["RPUSH", "l", *["same"] * 1000])
        self.open_key("l")
        self.shows("#keys", "100,000 elements")
        self.browser.click("Next")
        self.shows("#rows tbody tr", "20same")
        self.browser.fill("#find", "50000")
        self.shows("#rows tbody tr", "50000same")
        self.edit(0)
        self.save(None, "middle")
        self.shows("#rows tbody tr", "50000middle")
        for element in ("x", "same"):
            self.browser.click("Add element")
            self.save(None, element)
        self.browser.fill("#find", "-3")
        self.has_rows(["99999", "same"], ["100000", "x"], ["100001", "same"])
        self.remove(0)
        self.has_rows(["99998", "same"], ["99999", "x"], ["100000", "same"])
        self.check_page()

    def test_list_that_moves(self) -> None:
        """An edit does not replace the element that a pop has moved to its index."""
        kvs = self.open()
        kvs.run(["RPUSH", "ä", "a", "b"])
        self.open_key("ä")
        self.edit(0)
        self.browser.run(POP_AFTER_CHECK)
        self.save(None, "mine", refusal="no longer at this index")
        self.assertEqual(kvs.run(["LRANGE", "ä", 0, -1]), [["b"]])

    def test_large_elements(self) -> None:
        """A page is shorter if its elements are large; their clipped text is fixed."""
        kvs = self.open()
        for _ in range(3):
            kvs.run(["RPUSH", "l", "x" * 1_000_000])
        self.open_key("l")
        self.assertEqual(len(self.browser.run(ROWS)), 2)
        self.edit(0)
        self.shows("#member-hint", "Too long to edit")
        self.assertFalse(self.browser.find("#member-save").is_displayed())
        self.assertEqual(self.download("#member-download"), b"x" * 1_000_000)

    def test_stream(self) -> None:
        """A stream is paged in both directions by its ids, and an entry is removed."""
        kvs = self.open()
        kvs.run(*(("XADD", "s", f"{n}-0", "n", n, "m", MARKUP) for n in range(1, 51)))
        self.open_key("s")
        self.shows("#total", "Stream: 50 entries")
        for button, n in (("Next", 21), ("Last", 31), ("Previous", 11), ("First", 1)):
            self.browser.click(button)
            self.shows("#rows tbody tr", f"{n}-0n: {n}\nm: {MARKUP}")
        self.browser.fill("#find", "49")
        self.shows("#rows tbody tr", "49-0")
        self.remove(0)
        self.has_rows(["50-0", f"n: 50\nm: {MARKUP}"])
        self.check_page()

    def test_consumer_groups(self) -> None:
        """A stream shows its groups, and follows every acknowledgement."""
        kvs = self.open()
        kvs.run(*(("XADD", "s", n, "n", n) for n in range(1, 204)))
        kvs.run(["XGROUP", "CREATE", "s", MARKUP, 0])
        kvs.run(["XREADGROUP", "GROUP", MARKUP, "a", "COUNT", 200, "STREAMS", "s", ">"])
        self.open_key("s")
        self.shows("#consumer-groups tbody tr", f"{MARKUP}13200")
        kvs.run(["XACK", "s", MARKUP, 200])
        self.shows("#consumer-groups tbody tr", f"{MARKUP}13199")
        self.check_page()

    def test_time_to_live(self) -> None:
        """A TTL is set and removed without a change of the value; 0 is refused."""
        kvs = self.open()
        kvs.put("plain", {"a": 1})
        kvs.run(["RPUSH", "list", "a"])
        for key in ("plain", "list"):
            self.open_key(key)
            self.browser.click("Time to live")
            self.save("0", refusal="Expected a time above 0")
            self.save("3 h")
            self.shows("#keys [aria-current]", "3\xa0h left")
            self.shows("#about", "expires at")
            self.browser.click("Time to live")
            self.save("")
            self.shows_not("#about", "expires at")
            self.assertEqual(kvs.run(["TTL", key]), [-1])
        self.assertEqual(kvs.get("plain"), {"a": 1})
