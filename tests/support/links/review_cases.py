"""A node of head office with real TLS files, which a test replaces."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import trustme
from twisted.logger import LogEvent, formatEvent, globalLogPublisher

from tests.support.certificates import write_certificate
from twisted_kvs.links.calls.reports import Route
from twisted_kvs.links.node_links import NodeLinks
from twisted_kvs.peers.sockets.certificates import (
    Certificates,
    TlsFiles,
)
from twisted_kvs.simulation.world.wire import Wire

from .route_cases import OLD, RouteCase


def text_of(*authorities: trustme.CA) -> str:
    """Return the certificates of some CAs."""
    return b"".join(one.cert_pem.bytes() for one in authorities).decode()


class ReviewCase(RouteCase):
    """The node and the shop's file begin with the CA ``old``."""

    scheme = "https"

    def setUp(self) -> None:
        self.old, self.new, self.now = trustme.CA(), trustme.CA(), datetime.now(UTC)
        self.directory = Path(self.mktemp())
        self.directory.mkdir()
        paths = self.write_files(self.old, self.old)
        files = TlsFiles(
            certificate=paths[0], key=paths[1], authorities=paths[2], required=True
        )
        self.certificates = Certificates(files, wall_us=self.wall_us)
        self.wire = Wire(in_file=Route((self.url(OLD),), text_of(self.old)))
        self.wire.certificates[OLD] = self.certificates.server_for_shops()
        self.start(wire=self.wire)
        self.links = NodeLinks(self.office.nodes()[0], None, self.certificates)
        self.logged: list[str] = []
        observer: Any = self._observe
        globalLogPublisher.addObserver(observer)
        self.addCleanup(globalLogPublisher.removeObserver, observer)

    def _observe(self, event: LogEvent) -> None:
        self.logged.append(formatEvent(event))

    def wall_us(self) -> int:
        return int(self.now.timestamp() * 1e6)

    def write_files(self, issuer: trustme.CA, *trusted: trustme.CA) -> list[str]:
        (self.directory / "ca.crt").write_text(text_of(*trusted))
        end = self.now + timedelta(days=30)
        given = write_certificate(self.directory, issuer, OLD, not_after=end)
        return [given[f"KVS_TLS_{name}"] for name in ("CERT", "KEY", "CA")]

    def review(self) -> str:
        """Let the node look at its files; return its warnings for the shop."""
        self.links.refresh_statuses()
        self.advance(1)
        self.wire.certificates[OLD] = self.certificates.server_for_shops()
        found: list[Any] = self.wait(self.links.status(shows_keys=True))
        return "".join(text for one in found for text in one.warnings)

    def reconnect(self) -> None:
        self.chain.cut_line()
        self.advance(1)
        self.chain.heal()
        self.assert_order_arrives(OLD)
        self.advance(10)

    def assert_shops_get_the_new_one(self) -> None:
        self.assertEqual(self.review(), "")
        self.assertIs(self.certificates.server_for_shops(), self.certificates.server())

    def assert_kept(self, words: str) -> None:
        self.assertIn(f"because shop7 {words}", self.review())
        self.reconnect()
