"""
Send a request with treq and Twisted's ``Agent``, over a connection of the node's pool.

Gossip shares its connections with forwarded requests, and so keeps them open: a client
cannot wait for a new connection to a far peer.  TLS, deadlines and size limits belong
to the connection, so they hold for treq, too.

Invariant: Twisted gets an answer only after its signature header is verified, and never
gets the unsigned headers.  Otherwise it would accept headers without end and log each
``100 Continue``, and treq would decompress bodies and keep cookies.
"""

from __future__ import annotations

from typing import Any, Self

from treq.client import HTTPClient
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    ISSLTransport,
    IStreamClientEndpoint,
)
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.python.url import URL
from twisted.web.client import (
    URI,
    Agent,
    HTTPConnectionPool,
    RequestGenerationFailed,
    RequestTransmissionFailed,
    ResponseFailed,
)
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgentEndpointFactory
from zope.interface import implementer

from twisted_kvs.core.causality import Name

from .connections import PeerConnection, Upload
from .envelope import PEER_HEADER

_VERIFIED_HEAD = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n"
_FAILURES = RequestGenerationFailed, RequestTransmissionFailed, ResponseFailed


async def post(
    connection: PeerConnection,
    upload: Upload,
    *,
    peer: Name,
    path: str,
    signature: bytes,
) -> bytes:
    """
    Send a request; the result and the errors are those of ``PeerConnection.request``.

    :param signature: the value of the signature header.
    """
    # Without a pool the agent would close the connection.  The pool's clock stands
    # still, because ``PeerPool`` decides how long a connection is kept.
    clock: Any = Clock()
    agent = Agent.usingEndpointFactory(
        clock, _BorrowedConnection(connection), HTTPConnectionPool(clock)
    )
    scheme = "https" if ISSLTransport.providedBy(connection.transport) else "http"
    try:
        response = await HTTPClient(agent).post(
            _AsciiUrl.from_text(f"{scheme}://{peer}{path}"),
            headers=Headers({PEER_HEADER.encode(): [signature]}),
            data=upload,
            allow_redirects=False,
            unbuffered=True,
            reactor=clock,
        )
        body: bytes = await response.content()
    except _FAILURES as error:
        raise error.reasons[0].value from None
    return body


class _AsciiUrl(URL):
    """A URL that skips IDNA encoding, which refuses IPv6 addresses and underscores."""

    def to_uri(self) -> Self:
        return self


@implementer(IAgentEndpointFactory, IStreamClientEndpoint)
class _BorrowedConnection:
    """An open connection as the endpoint of one request, and its ``AnswerReader``."""

    _protocol: IProtocol

    def __init__(self, connection: PeerConnection) -> None:
        self._connection = connection

    def endpointForURI(self, uri: URI) -> Self:
        return self

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        transport = self._connection.transport
        protocol = protocolFactory.buildProtocol(transport.getPeer())
        assert protocol is not None
        self._protocol = protocol
        self._connection.expect_answer(self)
        protocol.makeConnection(transport)
        return succeed(protocol)

    def head_received(self, length: int) -> None:
        self._protocol.dataReceived(_VERIFIED_HEAD % length)
        # Read on: Twisted pauses until the upload ends, but a peer may refuse it.
        self._connection.transport.resumeProducing()

    def body_received(self, data: bytes, *, is_last: bool) -> None:
        if data:
            self._protocol.dataReceived(data)

    def failed(self, error: Exception) -> None:
        self._protocol.connectionLost(Failure(error))
