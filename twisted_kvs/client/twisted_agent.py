"""
Lets ``TwistedClient`` send its requests through a program's own agent, as to a proxy.

The client writes and reads the bytes of HTTP itself.  So the agent takes the place of a
socket, for one request: timeouts, retries and the change feed work as without it.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.error import ConnectError, DNSLookupError
from twisted.internet.interfaces import IConsumer
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.client import ResponseDone
from twisted.web.http import PotentialDataLoss
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgent, IBodyProducer, IResponse
from zope.interface import implementer

from .connections.pool import CLOSED, reason
from .protocol.session import NoResponse

_OF_THE_AGENT = b"host", b"content-length", b"transfer-encoding", b"connection"
"""The headers that concern only the agent's own connection."""


class AgentTransport(Protocol):
    """A transport for the client, and the protocol to which the agent gives a body."""

    def __init__(
        self,
        agent: IAgent,
        url: str,
        *,
        received: Callable[[bytes], None],
        ended: Callable[[NoResponse], None],
    ) -> None:
        """
        :param url: that of the node.
        :param received: gets the bytes of the response.
        :param ended: called at the end; its argument holds if bytes are missing.
        """
        self._agent, self._url = agent, url.encode()
        self._received, self._ended = received, ended
        self._request: Deferred[IResponse] | None = None
        self._head = b""
        self._is_closed = False

    def write(self, request: bytes) -> None:
        """Send a whole request."""
        head, _, body = request.partition(b"\r\n\r\n")
        request_line, *lines = head.split(b"\r\n")
        method, path, _ = request_line.split(b" ")
        headers = Headers()
        for name, _, value in (line.partition(b": ") for line in lines):
            if name.lower() not in _OF_THE_AGENT:
                headers.addRawHeader(name, value)
        producer = _Body(body) if body else None
        self._request = maybeDeferred(
            self._agent.request, method, self._url + path, headers, producer
        )
        self._request.addCallbacks(self._begin, self._fail)

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing: the socket is the agent's."""

    def pauseProducing(self) -> None:
        """Stop reading the body."""
        self.transport.pauseProducing()  # type: ignore[union-attr]  # it has begun

    def resumeProducing(self) -> None:
        """Go on reading the body."""
        self.transport.resumeProducing()  # type: ignore[union-attr]  # it has begun

    def abortConnection(self) -> None:
        """Give the request up."""
        was_closed, self._is_closed = self._is_closed, True
        if was_closed:
            return
        if self.transport is not None:
            self.transport.stopProducing()  # type: ignore[attr-defined]  # a producer
        elif self._request is not None:
            self._request.cancel()

    def _begin(self, response: IResponse) -> None:
        lines = [b"HTTP/1.1 %d " % response.code]
        for name, values in response.headers.getAllRawHeaders():
            if name.lower() not in _OF_THE_AGENT:
                lines.append(b"%b: %b" % (name, values[-1]))
        # In chunks, so that the client notices a body that breaks off.
        lines += b"Transfer-Encoding: chunked", b"Connection: close", b"", b""
        self._head = b"\r\n".join(lines)
        response.deliverBody(self)

    def _fail(self, failure: Failure) -> None:
        # The agent wraps the errors of a connection that it had got.
        while reasons := getattr(failure.value, "reasons", None):
            failure = reasons[0]
        assert failure.value is not None
        is_unsent = failure.check(ConnectError, DNSLookupError)
        self._end(NoResponse(reason(failure.value), sent=not is_unsent))

    def connectionMade(self) -> None:
        """Pass the head of the response on."""
        self._pass_on(self._head)

    def dataReceived(self, data: bytes) -> None:
        """Pass a part of the body on."""
        if data:
            self._pass_on(b"%x\r\n%b\r\n" % (len(data), data))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """End the body, if it is whole, and then the connection."""
        if reason.check(ResponseDone, PotentialDataLoss):
            self._pass_on(b"0\r\n\r\n")
        self._end(NoResponse(CLOSED))

    def _pass_on(self, data: bytes) -> None:
        if not self._is_closed:
            self._received(data)

    def _end(self, outcome: NoResponse) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._ended(outcome)


@implementer(IBodyProducer)
class _Body:
    """A body in memory.  Twisted's ``FileBodyProducer`` needs the global reactor."""

    def __init__(self, body: bytes) -> None:
        self._body, self.length = body, len(body)

    def startProducing(self, consumer: IConsumer) -> Deferred[None]:
        consumer.write(self._body)
        return succeed(None)

    def pauseProducing(self) -> None:
        """Do nothing: all is written at once."""

    resumeProducing = stopProducing = pauseProducing
