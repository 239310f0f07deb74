"""Tests with a browser that shows the page of a real node."""

from __future__ import annotations

import json
from urllib.parse import quote

from tests.process.asking import ask
from tests.process.balancing import is_ready
from tests.process.demo import free_port
from tests.process.harness import START_S, NodesCase, free_names, wait_until
from tests.process.timing import limit_s
from twisted_kvs.client import Client

from .browser import Browser

SEEN_S = limit_s(20.0)
"""A change shows on the page within this time."""
LOADED_AT_ONCE = 5000
"""So that each request is answered in time on a busy machine."""
MARKUP = "<img src=x onerror=alert(1)>"
NAMES = "return [...document.querySelectorAll('#keys .name')].map((a) => a.textContent)"


class BrowserCase(NodesCase):
    """A test with a browser, which must find no fault with the page."""

    def setUp(self) -> None:
        """Start the browser."""
        super().setUp()
        self.browser = Browser()
        self.addCleanup(self.browser.quit)

    def shows(self, selector: str, *texts: str, within_s: float = SEEN_S) -> None:
        """Wait until an element contains all of these texts."""

        def look() -> bool:
            shown = self.browser.text(selector) if self.browser.has(selector) else ""
            return all(text in shown for text in texts)

        wait_until(f"{selector} shows {texts}", look, within_s)

    def shows_not(self, selector: str, text: str) -> None:
        """Wait until an element no longer contains this text."""

        def look() -> bool:
            return text not in self.browser.text(selector)

        wait_until(f"{selector} no longer shows {text}", look, SEEN_S)

    def check_page(self, *handled: int) -> None:
        """
        The console has no errors of the page, and the page is accessible.

        :param handled: statuses that the page must expect here.
        """
        # A node on a slow machine refuses what it could not answer in time.
        known = [f"status of {status} (" for status in (503, *handled)]
        faults = self.browser.faults()
        self.assertEqual([f for f in faults if not any(k in f for k in known)], [])
        for width, is_dark in ((1400, False), (400, True)):
            self.browser.emulate(width=width, is_dark=is_dark)
            self.assertEqual(self.browser.barriers(), [])


class OneNodeCase(BrowserCase):
    """A test with a browser that shows the page of a cluster of one node."""

    def open(
        self, *, has_redis: bool = False, has_view: bool = False, **settings: str
    ) -> Client:
        """Start the node, and open its page."""
        [name] = free_names(1)
        node = self.node(name)
        if has_redis:
            self.redis_port = free_port(2)
            node.settings["KVS_REDIS_LISTEN"] = f"127.0.0.1:{self.redis_port}"
        node.settings |= settings | ({"VIEW": name, "K": "1"} if has_view else {})
        node.start()
        wait_until("it is ready", lambda: is_ready(name), START_S)
        self.browser.open(f"http://{name}/ui")
        client = Client(name)
        self.addCleanup(client.close)
        return client

    def load(self, numbers: range, prefix: str = "k") -> None:
        """Write a key for each number."""
        lines = [json.dumps({"key": f"{prefix}{n:06}", "value": n}) for n in numbers]
        for at in range(0, len(lines), LOADED_AT_ONCE):
            answer = ask(
                self.nodes[0].name,
                "POST",
                "/v1/bulk",
                body="\n".join(lines[at : at + LOADED_AT_ONCE]).encode(),
                headers={"Content-Type": "application/x-ndjson"},
            )
            self.assertEqual(answer.status, 200, answer.fields)

    def commands(self, *commands: list[object]) -> None:
        """Run Redis commands over HTTP."""
        answer = ask(
            self.nodes[0].name,
            "POST",
            "/v1/commands",
            body=json.dumps({"commands": commands}).encode(),
            headers={"Content-Type": "application/json"},
        )
        self.assertEqual(answer.status, 200, answer.fields)

    def open_key(self, key: str) -> None:
        """Go to the address of a key, and wait until its value is shown."""
        self.browser.open(f"http://{self.nodes[0].name}/ui#key={quote(key)}")
        self.shows("#entry-title", key)
        wait_until("it is shown", self.browser.find("#view").is_displayed, SEEN_S)

    def download(self, button: str) -> bytes:
        """Click a button; return the file that is saved under the name of the key."""
        file = self.directory / self.browser.text("#entry-title")
        self.browser.save_downloads(self.directory)
        self.browser.click_first(button)
        wait_until(
            "it is saved", lambda: file.exists() and file.stat().st_size > 0, SEEN_S
        )
        return file.read_bytes()
