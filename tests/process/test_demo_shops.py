"""``kvs demo --shops`` as a process."""

from __future__ import annotations

import trustme

from tests.support.certificates import write_certificate

from .asking import HTTPS, ask, get, put
from .demo import PORTS, DemoProcess, free_port
from .harness import NodesCase, wait_until


class DemoShopsTests(NodesCase):
    """A head office and two shops, with TLS."""

    def test_cut(self) -> None:
        """A shop that is cut off keeps selling, and catches up after heal."""
        files = write_certificate(self.directory, trustme.CA())
        demo = DemoProcess(self.directory, free_port(PORTS), "--shops", **files)
        self.addCleanup(demo.discard)
        demo.ready()
        office, one, two = (HTTPS + name for name in demo.names)

        def states(node: str) -> list[str]:
            return [n["state"] for n in ask(node, "GET", "/kvs/links").fields["links"]]

        def has(node: str, key: str) -> bool:
            return get(node, key).status == 200

        wait_until("both are live", lambda: states(office) == ["live", "live"])
        self.assertIn("cut shop2", demo.printed)
        demo.type_in("cut shop2")
        wait_until("head office sees it", lambda: states(office) == ["live", "cut"])
        wait_until("the shop sees it", lambda: states(two) == ["cut"])
        self.assertEqual(put(two, "sale:tea", "1").status, 201)
        self.assertEqual(put(office, "price:tea", "3").status, 201)
        wait_until("the other shop has the price", lambda: has(one, "price:tea"))
        self.assertFalse(has(two, "price:tea") or has(office, "shop2:sale:tea"))
        self.assertEqual(demo.order("heal").status, 200)
        wait_until("the price arrives", lambda: has(two, "price:tea"))
        wait_until("the sale arrives", lambda: has(office, "shop2:sale:tea"))
        self.assertEqual(demo.order("kill 0").status, 200)
        wait_until("head office is missed", lambda: states(one) == ["cut"])
        self.assertEqual(demo.order("start 0").status, 200)
        wait_until("it is back", lambda: states(one) == ["live"])
