"""The handshakes of shops wait while a node is busy."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Callable

from twisted.internet.protocol import Protocol
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.peers.sockets.tls import PATIENT, PIECE_BYTES, TlsServer


def hello(*protocols: str) -> bytes:
    """Return the first bytes of a client that offers these protocols."""
    context, sent = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    context.set_alpn_protocols(protocols)
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, False, "office").do_handshake()
    return sent.read()


class BusyNodeTests(SynchronousTestCase):
    """The node has no certificate, so it answers each handshake with an alert."""

    def setUp(self) -> None:
        self.waiting: list[Callable[[], None]] = []
        self.line = StringTransport()
        self.server = TlsServer(
            Protocol(),
            lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
            refuse=None,
            defer=self.defer,
        )
        self.server.makeConnection(self.line)
        self.shop = hello("http/1.1", PATIENT.decode())

    def defer(self, handshake: Callable[[], None]) -> bool:
        self.waiting.append(handshake)
        return True

    def test_other_client(self) -> None:
        """The handshake of any other client is answered at once."""
        self.server.dataReceived(hello("http/1.1"))
        self.assertTrue(self.line.value())

    def test_shop(self) -> None:
        """That of a shop is answered in its turn, also if it arrives in pieces."""
        self.server.dataReceived(self.shop[:-1])
        self.server.dataReceived(self.shop[-1:])
        self.assertFalse(self.line.value())
        self.waiting.pop()()
        self.assertTrue(self.line.value())

    def test_shop_has_left(self) -> None:
        """A shop that has given up costs no handshake."""
        self.server.dataReceived(self.shop)
        self.line.connected = False
        self.waiting.pop()()
        self.assertFalse(self.line.value())

    def test_limit(self) -> None:
        """A waiting connection cannot fill the node's memory."""
        self.server.dataReceived(self.shop)
        self.server.dataReceived(bytes(PIECE_BYTES))
        self.assertTrue(self.line.disconnecting)
