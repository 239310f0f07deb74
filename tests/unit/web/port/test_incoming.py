"""Bodies that an operation reads while they arrive, on a network in memory."""

from __future__ import annotations

from dataclasses import replace

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import Clock

from tests.support.memory_network import MemoryTransport
from tests.support.web.port.site_case import (
    BODY_MAX,
    GET,
    SETTINGS,
    Answer,
    Client,
    ServerCase,
)
from twisted_kvs.core.errors import BadRequest, KVSError
from twisted_kvs.limits.admission import LOADS_MAX
from twisted_kvs.limits.port import SWEEP_S
from twisted_kvs.metrics import Kind
from twisted_kvs.web.api import Answer as Reply
from twisted_kvs.web.port.connection import REQUEST_S
from twisted_kvs.web.port.incoming import BUFFER_BYTES_MAX
from twisted_kvs.web.port.request import HttpRequest, Right, Route

CHUNKED = b"POST /load HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"


def post(length: int, *headers: bytes) -> bytes:
    """Return the head of a load."""
    lines = b"".join(header + b"\r\n" for header in headers)
    return b"POST /load HTTP/1.1\r\n%bContent-Length: %d\r\n\r\n" % (lines, length)


class IncomingCase(ServerCase):
    """A port with an operation that counts the bytes of a body."""

    settings = replace(SETTINGS, requests_in_flight_max=1)

    def setUp(self) -> None:
        """Let the operation read as fast as possible."""
        super().setUp()
        self.read = 0
        self.slow: Deferred[None] | None = None
        self.refuses = False
        self.request: HttpRequest | None = None

    def match(self, request: HttpRequest) -> Route:
        """Return the route of a request."""
        if request.path == b"/load":
            return Route(self.load, Kind.BULK, Right.WRITE, in_pieces=True)
        return super().match(request)

    def load(self, request: HttpRequest) -> Deferred[Reply]:
        """Answer with the number of bytes."""
        self.request = request
        if self.refuses:
            raise BadRequest("no")
        return ensureDeferred(self.count(request))

    async def count(self, request: HttpRequest) -> Reply:
        """Read a body; a ``!`` in it ends that early."""
        assert request.incoming is not None
        try:
            while (data := await request.incoming.next()) is not None:
                self.read += len(data)
                if b"!" in data:
                    raise BadRequest("a bad line")
                if self.slow is not None:
                    await self.slow
        except KVSError as error:
            return Reply(error.status, b"%d" % self.read)
        return Reply(200, b"%d" % self.read)

    def assert_nothing_left(self) -> None:
        """Check also that no load is still counted."""
        super().assert_nothing_left()
        self.assertEqual(self.site.state.loads.requests.used, 0)

    def begin(self) -> tuple[Client, MemoryTransport]:
        """Send the first byte of a long body."""
        client, transport = self.connect()
        transport.write(post(10**12) + b"x")
        self.net.flush()
        return client, transport

    def assert_ended(self, client: Client, status: int) -> None:
        """Check that a load has ended with an answer, and its connection, too."""
        answer = Answer(client.heard)
        self.assertEqual((answer.status, answer.body), (status, b"1"))
        self.assertEqual(answer.headers["connection"], "close")


class IncomingTests(IncomingCase):
    """Bodies that are read to their end."""

    def test_bodies_of_any_length(self) -> None:
        """A body that is read in pieces has no limit; the connection stays open."""
        size = 3 * BODY_MAX
        body = b"x" * size
        chunk = b"%x\r\n%b\r\n0\r\n\r\n" % (size, body)
        for pieces in (
            [post(size) + body + GET],
            [post(size), body[:10], body[10:], GET],
            [CHUNKED + chunk + GET],
            [post(0) + GET],
        ):
            self.read = 0
            client = self.send(*pieces)
            answer = Answer(client.heard)
            self.assertEqual((answer.status, answer.body), (200, b"%d" % self.read))
            self.assertIn(self.read, (size, 0))
            self.assertEqual(Answer(answer.rest).status, 200)

    def test_a_slow_operation_slows_the_client_down(self) -> None:
        """The node keeps a limited part of the body, and answers other requests."""
        self.slow = Deferred()
        client, transport = self.begin()
        for _ in range(100):
            transport.write(b"x" * 64 * 1024)
        self.net.flush()
        arrived = sum(map(len, transport.deliveries))
        self.assertLess(arrived, BUFFER_BYTES_MAX + 200 * 1024)
        self.net.advance(10 * REQUEST_S)
        self.assertEqual(self.ask(GET).status, 200)
        self.slow.callback(None)
        self.slow = None
        self.net.flush()
        self.assertEqual((self.read, client.heard), (100 * 64 * 1024 + 1, b""))

    def test_expect(self) -> None:
        """The client gets ``100 Continue``, unless its request is refused."""
        expect = b"Expect: 100-continue"
        client = self.send(post(1, expect), b"x")
        self.assertTrue(client.heard.startswith(b"HTTP/1.1 100 Continue\r\n\r\n"))
        self.refuses = True
        self.assertEqual(self.ask(post(1, expect)).status, 400)


class EndTests(IncomingCase):
    """Why a body is not read to its end."""

    def test_the_operation_ends(self) -> None:
        """An operation may answer before the end of the body."""
        client, transport = self.begin()
        transport.write(b"!" + b"x" * 100_000)
        self.net.flush()
        self.assertEqual(Answer(client.heard).status, 400)

    def test_client_stops(self) -> None:
        """A client may take hours, but gets 408 after ``REQUEST_S`` without data."""
        client, transport = self.begin()
        for _ in range(10):
            self.net.advance(REQUEST_S - 2 * SWEEP_S)
            transport.write(b"x")
            self.net.flush()
        self.read = 1
        self.assertEqual(client.heard, b"")
        self.net.advance(REQUEST_S + 2 * SWEEP_S)
        self.assert_ended(client, 408)

    def test_client_leaves(self) -> None:
        """The operation ends when the client leaves."""
        _, transport = self.begin()
        transport.loseConnection()
        self.net.flush()
        self.assertEqual(self.site.state.loads.requests.used, 0)

    def test_the_node_drains_or_stops(self) -> None:
        """Loads end with a 503 that says how much was read."""
        client, _ = self.begin()
        self.site.state.drain()
        self.net.advance(SWEEP_S + 0.1)
        self.assert_ended(client, 503)
        self.site.state.draining, self.read = False, 0
        client, _ = self.begin()
        self.site.close(grace_s=5)
        self.net.flush()
        self.assert_ended(client, 503)

    def test_the_node_was_suspended(self) -> None:
        """The load ends with a 503, because the client may have given up."""
        self.slow = Deferred()
        client, transport = self.begin()
        transport.write(b"x" * 1000)
        Clock.advance(self.net, 60)
        self.net.advance(10)
        assert self.request is not None and self.request.connection is not None
        self.assertTrue(self.request.connection.asker_left())
        self.slow.callback(None)
        self.net.flush()
        self.assert_ended(client, 503)

    def test_invalid_chunks(self) -> None:
        """The load ends with a 400 that says how much was read."""
        self.assert_ended(self.send(CHUNKED + b"1\r\nx\r\n", b"what\r\n"), 400)

    def test_too_many_loads(self) -> None:
        """Loads over their limit get 503, but other requests are answered."""
        for _ in range(LOADS_MAX):
            self.begin()
        self.assertEqual(self.ask(post(1) + b"x").status, 503)
        self.assertEqual(self.ask(GET).status, 200)
