"""The port is patient with a shop on a slow line, and limits what the shop holds."""

from __future__ import annotations

import gc
import ssl
import weakref
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.protocol import Protocol
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from tests.support.links.chain import RULES
from tests.support.links.shops import token_of
from tests.support.memory_network import MemoryTransport
from tests.support.web.port.site_case import GET, Answer, Client, ServerCase, put
from twisted_kvs.core.settings import MIB, Settings
from twisted_kvs.limits.shops import (
    CONNECTIONS_PER_RULE,
    PROXY_BYTES_MAX,
    SHOP_BYTES_PER_S_MIN,
    SILENCE_S,
    SPARE_CONNECTIONS,
)
from twisted_kvs.metrics import Kind
from twisted_kvs.peers.sockets.tls import HANDSHAKE, TlsServer
from twisted_kvs.web.api import Stream
from twisted_kvs.web.port.request import HttpRequest, Right, Route

LIMIT = SPARE_CONNECTIONS + CONNECTIONS_PER_RULE * len(RULES.rules())


def call(length: int = 0, shop: str = "a", path: bytes = b"/v1/link") -> bytes:
    """Return the head of a shop's request."""
    token = token_of(replace(RULES, name=shop)).encode()
    return put(length, b"Authorization: Bearer " + token, path=path)


class Endless:
    """The pieces of a stream."""

    async def next(self) -> bytes:
        return bytes(MIB)

    def close(self) -> None:
        """Do nothing."""


class ShopCase(ServerCase):
    """A port with the routes of a link, and a route for clients."""

    settings = Settings(body_bytes_in_flight_max=100 * MIB, requests_in_flight_max=4)

    def match(self, request: HttpRequest) -> Route:
        if request.path == b"/v1/follow":
            return Route(lambda _: Stream(Endless(), "a/b"), Kind.LINK, Right.LINK)
        if request.path == b"/v1/link":
            return Route(self._later, Kind.LINK, Right.LINK, 32 * MIB)
        return super().match(request)

    def _later(self, request: HttpRequest) -> Deferred[Any]:
        return maybeDeferred(self.resource.answer, request)

    def wait(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            self.net.advance(1)

    def unread(self, head: bytes) -> tuple[Client, MemoryTransport]:
        """Send a request, and read nothing."""
        client, transport = self.connect()
        transport.pauseProducing()
        transport.write(head)
        self.net.advance(0)
        return client, transport

    def tearDown(self) -> None:
        super().tearDown()
        budget = self.site.state.shops
        used = (
            budget.requests.used,
            budget.body_bytes.used,
            self.site.shops.answers.used,
        )
        self.assertEqual(used, (0, 0, 0))


class PatienceTests(ShopCase):
    """A shop's request fails only when no bytes move."""

    def upload(self, head: bytes) -> int:
        client, transport = self.connect()
        transport.write(head)
        for _ in range(10):
            self.wait(60)
            transport.write(bytes(10_000))
        self.net.advance(0)
        return Answer(client.heard).status

    def test_a_slow_upload(self) -> None:
        """Only the token of a link gets the patience."""
        self.assertEqual(self.upload(call(100_000)), 200)
        other = put(100_000, b"Authorization: Bearer a.b.c", path=b"/v1/link")
        self.assertEqual(self.upload(other), 408)

    def test_an_upload_that_stops(self) -> None:
        """An upload gets 408 after ``SILENCE_S`` without a byte."""
        client = self.send(call(100_000), b"abc")
        self.wait(SILENCE_S + 2)
        self.assertEqual(Answer(client.heard).status, 408)

    def test_a_proxy_that_reads_slowly(self) -> None:
        """
        A node waits as long as a proxy needs to pass its buffer on to a slow shop, and
        then closes the connection.
        """
        self.resource.size = MIB
        closing = call().replace(b"HTTP/1.1", b"HTTP/1.0")
        heads = call(), closing, call(path=b"/v1/follow")
        clients = [self.unread(head)[0] for head in heads]
        self.wait(600)
        self.assertEqual([one.lost for one in clients], [False] * 3)
        self.wait(PROXY_BYTES_MAX / SHOP_BYTES_PER_S_MIN)
        self.assertEqual([one.lost for one in clients], [True] * 3)

    def test_a_client_on_the_same_connection(self) -> None:
        """A load balancer's next request is not taken for the shop's."""
        client = self.send(call())
        client.heard = b""
        assert client.transport is not None
        client.transport.write(put(1000))
        self.wait(32)
        self.assertEqual(Answer(client.heard).status, 408)

    def test_a_stop(self) -> None:
        """Slow shops do not hold it up."""
        self.resource.size = MIB
        self.unread(call())
        self.unread(call(path=b"/v1/follow"))
        self.send(call(MIB), b"abc")
        closed = self.site.close(grace_s=10)
        self.net.advance(0)
        self.successResultOf(closed)

    def test_a_drain(self) -> None:
        """A slow upload is sent to another node."""
        client = self.send(call(MIB), b"abc")
        self.site.state.drain()
        self.wait(2)
        self.assertEqual(Answer(client.heard).status, 503)


class MemoryTests(SynchronousTestCase):
    """A thousand shops open and close many TLS connections."""

    def test_a_closed_connection_is_freed_at_once(self) -> None:
        """The TLS session is freed without the garbage collector."""
        protocol, context = Protocol(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server = TlsServer(protocol, lambda: context, refuse=protocol.connectionMade)
        server.makeConnection(StringTransport())
        server.dataReceived(bytes([HANDSHAKE]))
        session = weakref.ref(server.getHandle())
        gc.disable()
        self.addCleanup(gc.enable)
        server.connectionLost()
        del server, protocol
        self.assertIsNone(session())


class LimitTests(ShopCase):
    """One shop takes nothing from clients, and little from other shops."""

    def test_bodies(self) -> None:
        """
        Above a limit, a shop's large bodies are refused at once; small ones still pass.
        """
        self.assertEqual(self.send(call(30 * MIB)).heard, b"")
        self.assertIn(b"a has reached its limit", self.ask(call(30 * MIB)).body)
        self.assertEqual(self.send(call(30 * MIB, "b")).heard, b"")
        self.assertEqual(self.ask(call(30 * MIB, "c")).status, 503)
        self.assertEqual(self.ask(call(2), b"{}").status, 200)
        self.assertEqual(self.site.state.clients.body_bytes.used, 0)

    def test_chunked_bodies(self) -> None:
        """A chunked body counts towards the limit while it arrives."""
        self.send(call(32 * MIB))
        head = call().replace(b"Content-Length: 0", b"Transfer-Encoding: chunked")
        chunks = [b"100000\r\n%b\r\n" % bytes(MIB)] * 17
        self.assertEqual(self.ask(head, *chunks).status, 503)

    def test_connections(self) -> None:
        """
        A shop's idle connections make room; if all are busy, only that shop is refused.
        """
        idle = self.send(call())
        for _ in range(LIMIT):
            self.assertEqual(self.send(call(10)).heard, b"")
        self.assertTrue(idle.lost or idle.ended)
        self.assertIn(b"limit of %d connections" % LIMIT, self.ask(call()).body)
        self.assertEqual(self.ask(call(shop="b")).status, 200)
        self.assertEqual(self.ask(GET).status, 200)

    def test_answers(self) -> None:
        """Unread answers keep a shop from getting more, until their connections end."""
        self.resource.size = 20 * MIB
        self.unread(call())
        self.unread(call())
        self.assertEqual(self.site.state.answers.used, 0)
        self.assertEqual(self.ask(call()).status, 503)
        self.assertEqual(self.ask(call(shop="b")).status, 200)
        self.wait(60)
        self.assertEqual(self.ask(call()).status, 503)
        self.wait(SILENCE_S)
        self.assertEqual(self.ask(call()).status, 200)

    def test_streams(self) -> None:
        """A stream that would exceed the limit is closed."""
        self.send(call(32 * MIB))
        clients = [self.unread(call(path=b"/v1/follow"))[0] for _ in range(20)]
        self.assertEqual([one.lost for one in clients], [False] * 15 + [True] * 5)
