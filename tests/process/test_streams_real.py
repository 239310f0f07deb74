"""Streams over real sockets, read by the HTTP client of the standard library."""

from __future__ import annotations

import http.client
import time
from collections.abc import Iterator

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from twisted_kvs.web.api import Answer, Stream
from twisted_kvs.web.port.request import HttpRequest, Reply

from .peer_case import RealCase, SecuredCase

PIECE_BYTES = 64 * 1024
PIECES = 600
KERNEL_BYTES = 16 * 2**20
"""More than the buffers of both ends of a connection."""


class Numbered:
    """Pieces that a client can tell apart."""

    def __init__(self) -> None:
        """Start at the first."""
        self.given = 0
        self.closed = False

    async def next(self) -> bytes | None:
        """Return the next one."""
        if self.given == PIECES:
            return None
        self.given += 1
        return b"%*d" % (PIECE_BYTES, self.given)

    def close(self) -> None:
        """Note it."""
        self.closed = True


class StreamTests(RealCase):
    """A client of a port with an operation that answers with streams."""

    def answer_client(self, request: HttpRequest) -> Reply | Deferred[Answer]:
        """Answer with a stream."""
        if request.path != b"/stream":
            return super().answer_client(request)
        self.pieces = Numbered()
        return Stream(self.pieces, "text/plain")

    def client(self) -> http.client.HTTPConnection:
        """Return a client that has not connected yet."""
        return http.client.HTTPConnection(*self.address, timeout=20)

    async def test_the_client_sets_the_pace(self) -> None:
        """While it does not read, no more is produced; then it gets everything."""

        def read() -> Iterator[int]:
            client = self.client()
            client.request("GET", "/stream")
            answer = client.getresponse()
            time.sleep(0.5)
            yield self.pieces.given
            for _ in range(PIECES):
                yield int(answer.read(PIECE_BYTES))
            assert answer.read() == b""
            client.request("GET", "/")
            yield client.getresponse().status
            client.close()

        given, *numbers, status = await deferToThread(lambda: list(read()))
        self.assertLess(given * PIECE_BYTES, KERNEL_BYTES)
        self.assertEqual(numbers, list(range(1, PIECES + 1)))
        self.assertEqual(status, 200)
        self.assertTrue(self.pieces.closed)
        self.assertEqual(self.site.state.streams.used, 0)


class SecuredStreamTests(SecuredCase, StreamTests):
    """The tests of streams run over TLS."""

    def client(self) -> http.client.HTTPConnection:
        """Return a client that speaks TLS."""
        assert self.certificates is not None
        context = self.certificates.client()
        return http.client.HTTPSConnection(*self.address, timeout=20, context=context)
