"""The page of ``kvs demo``, which shows a partition and how it heals."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.process.asking import ask
from tests.process.demo import NODES, PORTS, DemoProcess, free_port
from tests.process.harness import clean_environment, wait_until
from twisted_kvs.client import Client
from twisted_kvs.web.operators.activity_api import SAMPLE_S

from .case import BrowserCase

PICTURES = os.environ.get("KVS_PICTURES")
"""The directory for pictures of the page."""
WIDE = 900
"""Of a picture, in pixels: web pages show it without making its text smaller."""
SAMPLES_DRAWN = 40
ACTIVITY = "/kvs/activity"
AT_ONCE_MS = 500
"""The page asks the demo about cuts at least this often."""
AGREE = f"All {NODES} nodes agree"
CUT = "Cut in two: both sides take writes"
HEALED = "Healed: all nodes agree again after"
NOTE_BELIEFS = """
const [text] = arguments, headline = document.querySelector("h1");
new MutationObserver(() => {
    if (headline.textContent !== text) return;
    window.beliefs ??= Object.values(mine.peers).map(({alive}) => alive);
}).observe(headline, {childList: true});
"""
"""Keeps whom the nodes believe alive at the moment when this headline appears."""


class DemoPageTests(BrowserCase):
    """A demo with four nodes."""

    def setUp(self) -> None:
        """Start it, and open its page."""
        super().setUp()
        port = 8081 if PICTURES else free_port(PORTS)
        self.demo = DemoProcess(self.directory, port)
        self.addCleanup(self.demo.discard)
        self.demo.ready()
        self.browser.emulate(width=1400)
        self.browser.open(f"http://{self.demo.page}/")
        self.shows("h1", AGREE)
        self.shows("#count", "9 keys")
        self.browser.faults()  # Nodes refuse requests while they start.

    def kvs(self, *arguments: str, node: int) -> None:
        """Run the command as it is typed into a terminal."""
        command, *rest = arguments
        subprocess.run(
            [
                *(sys.executable, "-m", "twisted_kvs", command),
                *("--node", self.demo.names[node], *rest),
            ],
            check=True,
            capture_output=True,
            env=clean_environment({}),
        )

    def draw(self, name: str, *, width: int, is_dark: bool, last: str) -> None:
        """Draw a picture for the documentation, if that is wanted."""
        if PICTURES:
            picture = self.browser.draw(width=width, is_dark=is_dark, last=last)
            Path(PICTURES, f"{name}.png").write_bytes(picture)

    def places(self) -> list[float]:
        """Return how far down the buttons are, on two screens."""
        script = "return $('cut').getBoundingClientRect().top + scrollY"
        found: list[float] = []
        for width in (400, 1400):
            self.browser.emulate(width=width)
            found.append(self.browser.run(script))
        return found

    def test_partition(self) -> None:
        """Both sides take a write; then the page shows which one won, and why."""
        self.browser.click("Write at node 0")
        self.shows("#nodes", '"blue"')
        before = self.places()
        self.browser.click("Cut node 2 off")
        self.shows("h1", CUT)
        self.browser.click("Write at node 0")
        self.shows(".side", '"orange"')
        self.browser.click("Write at node 2")
        self.shows(".gap + .side", '"purple"')
        self.shows("#changes", '"blue"', '"orange"', '"purple"')
        self.assertEqual(self.places(), before, "nothing moves when the network is cut")
        self.draw("partition", width=WIDE, is_dark=False, last="#cluster")
        self.draw("partition-phone", width=400, is_dark=True, last="#cluster")
        self.browser.click("Heal the network")
        self.shows("h1", HEALED)
        self.shows("#versions", "won over", "neither knew")
        self.shows("#hint", "won over")
        self.shows("#lost", "colour", f"A write, to a write at {self.demo.names[2]}")
        self.shows("#versions h3", "Timeline of the 2 concurrent versions")
        self.shows("#timeline li", '"orange" hidden', "by node 0", "nodes 0, 1 and 2")
        self.shows("#timeline li + li", '"purple" won', "later, by node 2")
        self.assertEqual(self.places(), before, "nothing moves when it heals")
        self.draw("conflict", width=WIDE, is_dark=True, last="#entry")
        self.draw("conflict-phone", width=400, is_dark=False, last="#entry")
        self.check_page()
        self.browser.click_first("#versions button")
        self.shows("#value", "orange")
        self.shows("#about", "now on nodes 0, 1 and 2")
        self.assertEqual(self.browser.text("#versions"), "", "one version, no timeline")

    def test_counting(self) -> None:
        """Both sides count, and the sum appears; it cannot be saved as plain JSON."""
        self.browser.click("Cut node 2 off")
        self.shows("h1", CUT)
        for node in (0, 2, 2, 0, 2):
            self.browser.click(f"Count via node {node}")
        self.shows(".side", "count \u20682")
        self.shows(".gap + .side", "count \u20683")
        self.browser.click("Heal the network")
        self.shows("#versions", "merged into counter \u20685")
        self.shows("#value", "5")
        self.shows("#timeline", "2 merged", "3 merged")
        self.assertTrue(self.browser.run("return $('edit').hidden"))
        self.check_page()
        self.browser.click("New key")
        self.browser.find("#new-key").send_keys("visits")
        self.browser.click("Save")
        self.shows("#entry-message", "This key has a counter")

    def test_queue(self) -> None:
        """Workers share the jobs; in a cut both go on, and only older jobs repeat."""
        self.browser.click("Add 6 jobs at node 0")
        self.shows("#queue-state", "6 jobs done, each once")
        self.browser.click("Pause workers")
        self.browser.click("Add 6 jobs at node 2")
        for worker in ("#worker-0", "#worker-1"):
            self.shows(worker, "6 waiting")
        self.browser.click("Cut node 2 off")
        self.shows("h1", CUT)
        self.browser.click("Resume workers")
        self.shows("#queue-state", "12 jobs done, 6 of them twice")
        self.browser.click("Pause workers")
        self.browser.click("Add 6 jobs at node 2")
        self.shows("#worker-1", "6 waiting")
        self.shows("#worker-0", "0 waiting")
        self.draw("queue", width=WIDE, is_dark=False, last="#queue")
        self.browser.click("Heal the network")
        self.shows("#worker-0", "6 waiting")
        self.browser.click("Resume workers")
        self.shows("#queue-state", "18 jobs done")
        self.check_page()

    def test_versions_stay_text(self) -> None:
        """The timeline shows markup as text, and values that begin alike in full."""
        self.demo.type_in("cut 2")
        self.shows("h1", CUT)
        values = [f"<img src=x onerror=alert(1)> {side}" for side in ("left", "right")]
        for node, value in zip((0, 2), values, strict=True):
            self.kvs("put", "k", value, node=node)
        self.demo.type_in("heal")
        self.shows("#timeline", *values)
        self.assertEqual(self.browser.run("return document.images.length"), 0)

    def test_page_of_a_node(self) -> None:
        """A node of the demo has its own page, with the figures of an application."""
        kvs = Client(self.demo.names[0])
        self.addCleanup(kvs.close)
        for number in range(40):
            kvs.put(f"session:{number}", {"user": number}, ttl_s=1800)
        kvs.put("cart/7", "milk")
        kvs.put("banner", "Closed on Sunday", ttl_s=3 * 86_400)
        kvs.put("limits", {"api": 100})
        kvs.set_fields("flags", {"search": "on"})
        kvs.add_members("testers", "ada", "grace")

        def fills_graphs() -> bool:
            samples = len(ask(self.demo.names[0], "GET", ACTIVITY).fields["samples"])
            kvs.incr("visits")
            for _ in range(2 + abs(samples % 16 - 8)):
                kvs.get("banner")
            return not PICTURES or samples > SAMPLES_DRAWN

        wait_until("the graphs are filled", fills_graphs, 2 * SAMPLES_DRAWN * SAMPLE_S)
        self.browser.open(f"http://{self.demo.names[0]}/ui")
        self.shows("h1", AGREE)
        self.shows("#count", "55 keys", "42 with a time to live")
        self.shows("#keys", "session:", "cart/", "3\xa0days left")
        self.shows("#changes", "visits")
        self.draw("page", width=1200, is_dark=False, last="main")

    def test_samples(self) -> None:
        """The demo has a key of each kind, and a reload does not add to them."""
        kinds = "text", "JSON", "bytes", "counter", "hash", "zset", "list", "stream"
        self.shows("#keys", *kinds, "sample-tags")
        self.browser.run("return addSamples()")
        for line, reply in ("GET sample-stock", '"42"'), ("TYPE sample-tags", "set"):
            self.browser.fill("#command", f"{line}\n")
            self.shows("#replies", f"node 0> {line}{reply}")
        self.assertEqual(self.browser.text("#order-message"), "")
        self.check_page()

    def test_cut_at_once(self) -> None:
        """A cut shows long before the nodes themselves believe each other dead."""
        self.assertLess(self.browser.run("return ORDER_MS"), AT_ONCE_MS)
        self.browser.run(NOTE_BELIEFS, CUT)
        self.demo.type_in("cut 2")
        self.shows("h1", CUT)
        beliefs = self.browser.run("return window.beliefs")
        self.assertEqual(beliefs, [True] * (NODES - 1))

    def test_terminal(self) -> None:
        """What is written in a terminal shows in all lists, also after a reload."""
        self.kvs("put", "greeting", "hello", node=0)
        for part in ("#keys", "#changes", "#nodes", "#answered"):
            self.shows(part, "greeting" if part == "#answered" else '"hello"')
        self.demo.type_in("cut 2")
        self.shows("h1", CUT)
        self.kvs("put", "colour", "red", node=0)
        self.kvs("put", "colour", "blue", node=2)
        self.shows("#nodes", '"red"', '"blue"')
        self.kvs("delete", "greeting", node=0)
        changes = ('"red"', '"blue"', '"hello"', "deleted")
        self.shows("#changes", *changes)
        self.browser.open(f"http://{self.demo.page}/")
        self.shows("#changes", *changes)

    def test_one_node(self) -> None:
        """A node that is clicked shows its view, and can be killed and started."""
        self.browser.click_node(3)
        self.shows("#keys-title", "node 3")
        self.browser.click("Cut node 3 off")
        self.shows("h1", CUT)
        self.browser.click("Heal the network")
        self.shows_not("h1", CUT)
        self.browser.click("Kill node 3")
        self.shows("h1", "Node 3 is down: the other 3 take writes")
        self.shows("#keys-title", "node 0")
        self.browser.click("Start node 3")
        self.shows("#keys-title", "node 3")
        self.shows("h1", AGREE)

    def test_end(self) -> None:
        """The page says that the demo has ended."""
        self.demo.process.kill()
        self.shows("h1", "This page cannot reach the demo")
