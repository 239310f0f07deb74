"""The page of ``kvs demo --sites``."""

from __future__ import annotations

from tests.process.demo import PORTS, DemoProcess, free_port

from .case import BrowserCase


class DemoSitesTests(BrowserCase):
    """A demo with two sites of two nodes."""

    def test_cut(self) -> None:
        """The page shows each site with its primary and distance, and cuts one off."""
        demo = DemoProcess(self.directory, free_port(PORTS), "--sites")
        self.addCleanup(demo.discard)
        demo.ready()
        self.browser.emulate(width=1400)
        self.browser.open(f"http://{demo.page}/")
        self.shows("h1", "All 4 nodes agree")
        self.browser.faults()  # Nodes refuse requests while they start.
        self.shows("#sites tbody tr", "boston", "nodes 2 and 3", "node 2")
        self.shows("#sites td:nth-child(4)", "ms")
        trip_ms, _ = self.browser.text("#sites td:nth-child(4)").split()
        self.assertGreaterEqual(int(trip_ms), 80)
        self.browser.click("Cut boston off")
        self.shows("#hint", "Nodes 2 and 3 cannot reach the others")
        self.shows("#sites tbody tr", "no answer")
        self.browser.click("Heal the network")
        self.shows("h1", "Healed: all nodes agree again")
        self.check_page()
