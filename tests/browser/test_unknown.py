"""The page does not show what it cannot know as down, empty or zero."""

from __future__ import annotations

from tests.process.demo import NODES, PORTS, DemoProcess, free_port
from tests.process.harness import wait_until

from .case import SEEN_S, BrowserCase, OneNodeCase

HOLD = """
window.held = %s;
const realFetch = fetch;
window.fetch = async (url, options) => {
    if (held.some((part) => url.includes(part))) throw new TypeError("no answer");
    return realFetch(url, options);
};
"""
"""Lets the requests fail whose URLs contain a text of the list ``held``."""
MARK_STALE = """
const plainFetch = fetch;
window.fetch = async (url, options) => {
    const { body, status, headers } = await plainFetch(url, options);
    return new Response(body, { status, headers: [...headers, ["KVS-Stale", "true"]] });
};
"""


class DemoTests(BrowserCase):
    """A healthy demo whose answers are late."""

    def test_unknown_is_not_down(self) -> None:
        demo = DemoProcess(self.directory, free_port(PORTS))
        self.addCleanup(demo.discard)
        demo.ready()
        self.browser.run_first(HOLD % '["/order", "/nodes/3/"]')
        self.browser.open(f"http://{demo.page}/")
        wait_until("a node answers", lambda: self.browser.run("return !!mine"), SEEN_S)
        self.assertEqual(self.browser.text("h1"), "This page cannot reach the demo")
        self.assertEqual(self.browser.text("#nodes"), "")
        self.browser.run("held.shift()")
        self.shows("h1", "Node 3 has not answered yet")
        self.shows("#nodes", "unknown", "no answer yet")
        self.browser.run("held.shift()")
        self.shows("h1", f"All {NODES} nodes agree")


class NodeTests(OneNodeCase):
    """The page of one node."""

    def test_a_stale_node_does_not_say_that_keys_are_missing(self) -> None:
        self.browser.run_first(MARK_STALE)
        self.open()
        self.shows("#keys", "it may lack some")
        self.browser.fill("#prefix", "a*")
        self.shows("#recent", "Searched", "still missing")
        self.shows("#keys", "it may lack some")
        self.open_key("absent")
        self.shows("#value", "it may lack one")

    def test_a_list_without_an_answer_does_not_look_empty(self) -> None:
        self.browser.run_first(HOLD % '["/v1/keys"]')
        self.open()
        self.shows("#keys-message", "No answer yet")

    def test_figures_without_samples_are_not_zero(self) -> None:
        self.open()
        script = "return [drawRequests([]), drawLag([])].map((one) => one.textContent)"
        requests, lag = self.browser.run(script)
        self.assertIn("- reads", requests)
        self.assertIn("- slowest replica", lag)
