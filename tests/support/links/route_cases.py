"""A shop that dials names of head office, for the tests of addresses and CAs."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import ensureDeferred

from twisted_kvs.links.calls.reports import Route
from twisted_kvs.links.status import LinkStatus
from twisted_kvs.simulation.world.wire import Wire

from .chain import ChainCase, Cluster

OLD, NEW, OTHER = "office.test", "new.test", "other.test"


class RouteCase(ChainCase):
    """A shop whose file has the address ``OLD``."""

    scheme = "http"

    def url(self, host: str) -> str:
        return f"{self.scheme}://{host}:8080"

    def begin(self, *hosts: str, **more: Any) -> None:
        """Start a chain; the file has these addresses, too."""
        self.wire = Wire(in_file=Route(tuple(map(self.url, [OLD, *hosts]))))
        self.start(wire=self.wire, **more)

    def announce(self, *hosts: str, **more: Any) -> LinkStatus:
        """Name new addresses, and return the link at head office a little later."""
        self.chain.set(office=[*map(self.url, hosts)], **more)
        return self.after(20)

    def after(self, seconds: float, end: Cluster | None = None) -> LinkStatus:
        self.advance(seconds)
        found = self.chain.status(end or self.office)
        assert found is not None
        return found

    def restart_shop(self) -> None:
        self.shop.kill()
        self.shop.start()

    def wait(self, work: Any) -> Any:
        return self.chain.machines.wait(ensureDeferred(work), limit_s=10)

    def assert_order_arrives(self, host: str) -> None:
        """Check that a new order arrives once, and that it goes to this address."""
        self.chain.reach("live", limit_s=60)
        before = self.office.queue("orders")
        self.wire.requests.clear()
        self.shop("LPUSH", "orders", "order")
        self.advance(3)
        self.assertEqual(self.office.queue("orders"), [*before, b"order"])
        self.assertEqual(self.hosts_with_token(), {host})

    def hosts_with_token(self) -> set[str]:
        return {one.host for one in self.wire.requests if one.has_token}
