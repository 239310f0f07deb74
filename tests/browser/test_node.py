"""The page of an ordinary node."""

from __future__ import annotations

import secrets

from tests.process.asking import ask, put
from tests.process.harness import free_names, patiently, start_all, wait_until
from twisted_kvs.client import Client
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token
from twisted_kvs.core.release import RELEASE

from .case import MARKUP, SEEN_S, BrowserCase, OneNodeCase

FAR = 4e9
"""In seconds since the epoch: a token does not expire during the test."""
MANY = 100_000
LOADED_AT_ONCE = 10_000
LINES = (".reads polyline", ".writes polyline", ".lag_s polyline")
HEIGHT = "return Math.round(document.querySelector(arguments[0]).getBBox().height)"
"""Of a line, in percent of its graph."""
WRONG_CLOCK = "const now = Date.now; Date.now = () => now() + 86_400_000"
CHANGED_MEANWHILE = """
const incr = () => ask("/v1/commands", {method: "POST",
    headers: {"Content-Type": "application/json"},
    body: '{"commands": [["INCR", "visits"]]}'});
await incr();
const {keys} = await fetchJson("/v1/keys?values=false");
await incr();
values.clear();
return (await withValues(keys))[0].shown;
"""


class ClusterPageTests(BrowserCase):
    """A cluster of two, without the demo."""

    def test_first_line(self) -> None:
        """The page says whether the nodes agree, and which of them do not answer."""
        names = free_names(2)
        one, other = (self.node(name, VIEW=",".join(names), K="2") for name in names)
        start_all(self.nodes)
        self.browser.open(f"http://{one.name}/ui")
        self.shows("h1", "Both nodes agree")
        other.kill()
        self.shows("h1", "Node 1 does not answer: node 0 alone takes writes")
        other.start()
        self.shows("h1", "Both nodes agree")
        self.shows("#nodes li + li", other.name, f"release {RELEASE}")
        one.kill()
        self.shows("h1", "This page cannot reach its node")
        one.start()
        self.shows("h1", "Both nodes agree")

    def test_outage(self) -> None:
        """The page says that a primary is missing, and which node blocks compaction."""
        names = free_names(2)
        one, other = (self.node(name, VIEW=",".join(names), K="1") for name in names)
        start_all(self.nodes)
        self.browser.open(f"http://{other.name}/ui")
        self.shows("h1", "Both nodes agree")
        one.kill()
        self.shows("#outlook", "This node has had no primary for")
        patiently(put, other.name, "k", "v")
        blocked = "Node 0 has blocked compaction for", "since", "That costs"
        # A member is named after ten seconds.
        self.shows("#outlook", *blocked, within_s=10 + SEEN_S)
        self.check_page()

    def test_graphs(self) -> None:
        """Requests and lag of the time before the page was opened are drawn."""
        names = free_names(2)
        one, other = (self.node(name, VIEW=",".join(names), K="2") for name in names)
        start_all(self.nodes)
        kvs = Client(one.name)
        self.addCleanup(kvs.close)

        def has_lagged() -> bool:
            kvs.put("k", "v")
            samples = ask(one.name, "GET", "/kvs/activity").fields["samples"]
            return any((sample["lag_s"] or 0) > 1 for sample in samples)

        other.kill()
        wait_until("the other node lags", has_lagged, SEEN_S)
        other.start()
        self.browser.open(f"http://{one.name}/ui")
        self.shows("#lag", "0\xa0ms slowest replica")
        self.shows("#requests", "0 reads", "0 writes")
        heights = [self.browser.run(HEIGHT, line) for line in LINES]
        self.assertEqual(heights, [0, 100, 100])
        self.assertRegex(self.browser.text("#lag"), r"peak [\d.]+\xa0s")
        self.check_page()


class NodePageTests(OneNodeCase):
    """A cluster of one."""

    def test_databases(self) -> None:
        """Keys of any bytes are shown with escapes, and changed in their database."""
        self.open().put("plain", 0)
        kvs = Client(self.nodes[0].name, db=3)
        self.addCleanup(kvs.close)
        for name in (b"", b"a\xff", b"\xfe/x", "ä\n".encode(), rb"\x41"):
            kvs.put(name, "old")
        page = self.browser
        self.shows("#keys", "plain")
        page.find("#db option[value='3']").click()
        self.shows("#keys", "(empty)", r"a\xff", r"\xfe/", r"ä\x0a", r"\x5cx41", "old")
        self.shows_not("#keys", "plain")
        for name, link in ((b"a\xff", "xff"), (b"", "key=")):
            page.click_first(f"#keys a[href$='{link}']")
            self.shows("#value", "old")
            page.click("Edit")
            page.find("#text").send_keys("er")
            page.click("Save")
            self.shows("#value", "older")
            self.assertEqual(kvs.get(name), "older")
        self.shows("#changes", r"a\xff", "older")
        self.check_page()

    def test_bytes(self) -> None:
        """Bytes are shown as escaped text or as a picture, and downloaded unchanged."""
        kvs = self.open()
        content = b"\x80\x04" + MARKUP.encode() + bytes(range(256)) * 4000
        kvs.put("pickle", content)
        self.open_key("pickle")
        for part in ("#value", "#keys"):
            self.shows(part, rf"\x80\x04{MARKUP}\x00")
        self.shows("#about", f"{len(content):,} bytes")
        self.assertFalse(self.browser.has("img"))
        self.assertEqual(self.download("#download"), content)
        kvs.put("picture", self.browser.draw(width=500, is_dark=False, last="h1"))
        self.open_key("picture")
        width = (
            "const [one] = document.images; await one.decode(); return one.naturalWidth"
        )
        self.assertEqual(self.browser.run(width), 500)
        self.check_page()

    def test_figures(self) -> None:
        """The page names the release, counts the keys and links to their databases."""
        self.open().put("plain", 0, ttl_s=3600)
        kvs = Client(self.nodes[0].name, db=3)
        self.addCleanup(kvs.close)
        for name in ("first", "second"):
            kvs.put(name, 1)
        self.shows("#product", f"twisted-kvs {RELEASE}")
        self.shows("#count", "3 keys", "1 with a time to live", "Database 0: 1")
        self.shows("#lag", "no other replica")
        self.browser.click("Database 3: 2 keys")
        self.shows("#keys", "first", "second")
        self.check_page()

    def test_kinds_and_times(self) -> None:
        """
        The lists of keys and of changes show each key's kind and TTL, by the clock of
        the node and not of the browser.
        """
        kvs = self.open()
        self.shows("#keys", "There are no keys yet")
        self.browser.run(WRONG_CLOCK)
        kvs.put("text", "a", ttl_s=3 * 3600)
        kvs.put("JSON", [1], ttl_s=30 * 86_400)
        kvs.incr("counter")
        kvs.add_members("set", "a")
        kvs.set_fields("hash", {"a": "b"})
        for part in ("#keys", "#changes"):
            self.shows(part, "text", "JSON", "counter", "set", "hash")
            for kind, left in (
                *(("text", "3\xa0h left"), ("JSON", "30\xa0days left")),
                *(("counter", ""), ("set", ""), ("hash", "")),
            ):
                row = f"{part} a[href$='key={kind}']"
                self.shows(f"{row} .kind", kind)
                self.assertEqual(self.browser.text(f"{row} .ttl"), left)
        self.check_page()

    def test_busy_key(self) -> None:
        """A key that changes again before its value is read still shows one."""
        self.open().incr("visits")
        self.shows("#keys", "visits")
        row = self.browser.run(CHANGED_MEANWHILE)
        self.assertEqual((row["kind"], row["preview"]), ("counter", "3"))

    def test_folders(self) -> None:
        """A folder ends at a colon or a slash, however many keys it has."""
        kvs = self.open()
        for key in ("user:7:cart/milk", "user:7:name", "zoo/a:b"):
            kvs.put(key, 1)
        self.load(range(200), prefix="cache:")
        self.shows("#keys", "cache:", "user:", "zoo/")
        self.assertEqual(self.browser.text("#pages"), "")
        for folder, inside in (("user:", "7:"), ("7:", "name"), ("cart/", "milk")):
            self.browser.click(folder)
            self.shows("#keys", inside)
            self.shows("#folder", folder)
        self.browser.click("7:")
        self.shows("#keys", "cart/", "name")
        self.check_page()

    def test_edits_a_key(self) -> None:
        """A key is written, changed and deleted; neither text nor writes are lost."""
        kvs = self.open()
        page = self.browser
        self.shows("#keys", "There are no keys yet")
        page.click("New key")
        page.find("#new-key").send_keys("cart/7")
        page.find("#text").send_keys("milk")
        page.click("Save")
        self.shows("#value", "milk")
        self.assertEqual(kvs.get("cart/7"), "milk")
        self.shows("#changes", "cart/7")
        self.check_page()

        page.click("Edit")
        kvs.put("cart/7", "tea")
        page.find("#text").send_keys(" and bread")
        page.click("Save")
        self.shows("#entry-message", "got the value", '"tea"', "Save again")
        self.assertEqual(kvs.get("cart/7"), "tea")
        page.click("Save")
        self.shows("#value", "milk and bread")
        self.assertEqual(kvs.get("cart/7"), "milk and bread")

        page.click("Delete")
        page.accept()
        # Not the value: it says "(deleted)" only until compaction drops the tombstone.
        self.shows("#edit", "Write a value")
        self.assertIsNone(kvs.get("cart/7", None))

    def test_keeps_numbers_and_markup(self) -> None:
        """A value is shown and saved as it was written, also where it is HTML."""
        kvs = self.open()
        number = 12345678901234567890
        name = "<img src=x onerror=alert(1)>"
        kvs.put(name, {"id": number, "html": name})
        self.shows("#keys", name)
        self.browser.click(name)
        self.shows("#value", str(number), name)
        self.browser.click("Edit")
        self.browser.click("Save")
        self.shows("#value", str(number))
        self.assertEqual(kvs.get(name), {"id": number, "html": name})
        self.check_page()

    def test_edits_nothing_else(self) -> None:
        """An edit keeps the expiry and the line ends, and is not lost by a click."""
        kvs = self.open()
        kvs.put("tea", "green\r\n", ttl_s=3600)
        kvs.put("milk", "1 l")
        self.shows("#keys", "tea", "milk")
        self.browser.click("tea")
        self.shows("#about", "expires at")
        self.browser.click("Edit")
        field = self.browser.find("#text")
        field.clear()
        field.send_keys(r'"black\r\n"')
        self.browser.click("milk")
        self.shows("#entry-message", "Save or cancel this first")
        self.browser.click("Save")
        self.shows("#value", "black\r\n")
        self.shows("#about", "expires at")
        self.assertEqual(kvs.get("tea"), "black\r\n")

    def test_many_keys(self) -> None:
        """With 100,000 keys it still lists, finds and follows."""
        kvs = self.open()
        for first in range(0, MANY, LOADED_AT_ONCE):
            self.load(range(first, first + LOADED_AT_ONCE))
        self.shows("#keys", "k000000", "k000099")
        self.browser.click("Next page")
        self.shows("#keys", "k000100", "k000199")
        self.browser.find("#prefix").send_keys("k0999")
        self.shows("#keys", "k099900", "k099999")
        self.shows("#feed", "begin with k0999")
        kvs.put("k099950", "new")
        self.shows("#changes", "k099950")
        self.check_page()

    def open_with_token(self, *rights: str, prefix: str = "") -> str:
        """Start a node that needs a token; return the one that the page uses."""
        secret = secrets.token_hex()
        auth_file = self.directory / "auth"
        auth_file.write_text(secret)
        self.open(KVS_AUTH_FILE=str(auth_file))
        field = self.browser.find("#token")
        wait_until("it asks", field.is_displayed, SEEN_S)
        access = AccessToken("page", frozenset(rights), prefix, FAR)
        token = encode_token(access, secret.encode())
        field.send_keys(token)
        self.browser.click("Use token")
        wait_until("it has a token", lambda: not field.is_displayed(), SEEN_S)
        return token

    def test_asks_for_a_token(self) -> None:
        """Where clients need a token, the page asks for it."""
        self.open_with_token("read", "admin")
        self.shows("#keys", "There are no keys yet")
        self.shows("#nodes", "primary replica")
        self.shows("#count", "0 keys")
        self.assertEqual(self.browser.barriers(), [])

    def test_admin_of_some_keys(self) -> None:
        """A token that cannot read all keys is not shown how many there are."""
        self.open_with_token("read", "admin", prefix="cart/")
        self.shows("#activity", "Requests per second")
        self.assertNotIn("Stored", self.browser.text("#activity"))

    def test_few_rights(self) -> None:
        """The page says what its token does not allow, and goes on with the rest."""
        token = self.open_with_token("read", "write", prefix="cart/")
        self.shows("#nodes-message", "does not have the right admin")
        self.shows("#keys-message", "allows only keys that begin with 'cart/'")
        self.browser.find("#prefix").send_keys("cart/")
        self.shows("#keys", "No key begins with this")
        self.shows("#activity-message", "admin")
        self.assertFalse(self.browser.find("#figures").is_displayed())
        self.browser.faults()
        for key in ("cart/first", "cart/second"):
            headers = {"Authorization": f"Bearer {token}"}
            path = f"/v1/raw/{key}"
            ask(self.nodes[0].name, "PUT", path, body=b"1", headers=headers)
            self.shows("#changes", key)
        self.assertEqual(self.browser.faults(), [], "what is refused is asked again")
