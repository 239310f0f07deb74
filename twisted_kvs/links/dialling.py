"""
Head office as an ``End``: sends the calls of a link with treq.

A network line may fail without a TCP reset, and a NAT may give the shop another
address.  So each wait has a limit, and after one failure all connections are closed.
The next request then goes to the next address of head office.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any, cast
from weakref import WeakSet

from treq.client import HTTPClient
from twisted.internet import error as errors
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.endpoints import HostnameEndpoint, wrapClientTLS
from twisted.internet.interfaces import IProtocol, IStreamClientEndpoint
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.ssl import optionsForClientTLS, trustRootFromCertificates
from twisted.python.failure import Failure
from twisted.web.client import URI, Agent, HTTPConnectionPool, ResponseDone
from twisted.web.http import stringToDatetime
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgentEndpointFactory
from zope.interface import implementer

from twisted_kvs.core.errors import (
    BadRequest,
    KVSError,
    PeerUnreachable,
    Unauthorized,
    error_of,
)
from twisted_kvs.peers.sockets.tls import PATIENT
from twisted_kvs.web.link_api import GZIP, PATH
from twisted_kvs.web.messages.bodies import Error

from . import gzip_messages
from .calls.base import Answer, Call
from .calls.ends import ANSWERS, RequestTooLarge
from .calls.mirrors import Follow, Page
from .ends.feeds import ReadAhead
from .ends.mirrors import CHECKPOINT_S
from .ends.store import shielded
from .link_file import LinkFile

CONNECT_S, ANSWER_S = 10.0, 20.0
"""The timeouts for connecting, and for the beginning and each piece of an answer."""
BYTES_PER_S_MIN = 2000
"""The slowest supported line; a request's timeout allows for an upload at this rate."""
_ERROR_BYTES_MAX = 64 * 1024
_FAILOVER_STATUSES = {410, 500, 503, 504, 507}
_UNKNOWN_SCOPE = "but invalid: Expected `str` matching regex"
"""How an earlier release refuses the access token of a link, before it looks at the
path."""


@implementer(IAgentEndpointFactory)
class _Connections:
    """Connects to head office, and remembers the connections so as to abort them."""

    def __init__(self, file: LinkFile, reactor: Any) -> None:
        certificates, self._reactor = file.certificates(), reactor
        self._root = trustRootFromCertificates(certificates) if certificates else None
        self._open: WeakSet[Any] = WeakSet()

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        host = uri.host.decode().strip("[]")
        endpoint: Any = HostnameEndpoint(self._reactor, host, uri.port, CONNECT_S)
        endpoint = _Endpoint(endpoint, self._open)
        if uri.scheme == b"https":
            alpn = [b"http/1.1", PATIENT]
            options = optionsForClientTLS(host, self._root, acceptableProtocols=alpn)
            endpoint = wrapClientTLS(options, endpoint)
        return cast(IStreamClientEndpoint, endpoint)

    def abort(self) -> None:
        for protocol in [*self._open]:
            protocol.transport.abortConnection()
        self._open.clear()


@implementer(IStreamClientEndpoint)
class _Endpoint:
    """A TCP endpoint that adds its connections to a set."""

    def __init__(self, inner: IStreamClientEndpoint, opened: WeakSet[Any]) -> None:
        self._inner, self._opened = inner, opened

    def connect(self, protocolFactory: Any) -> Deferred[IProtocol]:
        # Keep Twisted from logging each connection.
        getattr(protocolFactory, "wrappedFactory", protocolFactory).noisy = False
        return self._inner.connect(protocolFactory).addCallback(self._remember)

    def _remember(self, protocol: IProtocol) -> IProtocol:
        self._opened.add(protocol)
        return protocol


class _Body(Protocol):
    """Receives the body of an answer, no faster than it is read."""

    transport: Any

    def __init__(self, clock: Any) -> None:
        self._clock, self._pieces = clock, deque[bytes]()
        self._end_reason: Failure | None = None
        self._arrived: Deferred[None] = Deferred()

    def dataReceived(self, data: bytes) -> None:
        if self._end_reason is None:
            self._pieces.append(data)
        if len(self._pieces) > 1:
            self.transport.pauseProducing()
        self._wake()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._end_reason = reason
        self._wake()

    def _wake(self) -> None:
        if not self._arrived.called:
            self._arrived.callback(None)

    async def read(self, limit_s: float) -> bytes:
        """Return the next bytes; empty at the end."""
        if not (self._pieces or self._end_reason):
            self._arrived = Deferred()
            self.transport.resumeProducing()
            await self._arrived.addTimeout(limit_s, self._clock)
        if self._pieces:
            return self._pieces.popleft()
        assert self._end_reason is not None
        if not self._end_reason.check(ResponseDone):
            self._end_reason.raiseException()
        return b""

    def close(self) -> None:
        if self._end_reason is None:
            self._pieces.clear()
            self._end_reason = Failure(ResponseDone())
            # Read on: TLS closes only when it has read the other end's last record.
            self.transport.resumeProducing()
            self.transport.loseConnection()


class RemoteOffice:
    """The ``End`` at the addresses of a link's file."""

    def __init__(
        self,
        file: LinkFile,
        reactor: Any,
        rng: Random,
        on_date: Callable[[float], None] = lambda _: None,
    ) -> None:
        """:param on_date: called with head office's wall clock at each answer."""
        self._reactor, self._on_date = reactor, on_date
        # Shuffle the URLs, so that shops spread over the nodes of head office.
        self._urls = deque(rng.sample(file.office, len(file.office)))
        self._tokens = deque([file.token])
        """The file's access token and its renewal; a refused token goes last."""
        self._file_token = file.token
        self._why_refused = ""
        """Why head office refuses the renewed token.  Errors name this reason, since
        the file's token may have expired long ago."""
        self._pool = HTTPConnectionPool(reactor)
        self._pool.maxPersistentPerHost = 1
        self._connections = _Connections(file, reactor)
        self._http = HTTPClient(
            Agent.usingEndpointFactory(reactor, self._connections, self._pool)
        )

    def use_token(self, renewed: str) -> None:
        self._tokens = deque([renewed, self._file_token])

    def close(self) -> None:
        """Close all connections; the calls under way fail."""
        self._pool.closeCachedConnections()
        self._connections.abort()

    async def ask(self, call: Call[Answer]) -> Answer:
        reply = await self._send(call)
        try:
            answer = await reply.next(ANSWERS[type(call)], ANSWER_S)
            await reply.read(ANSWER_S)  # Reading to the end frees the connection.
            return cast(Answer, answer)
        finally:
            reply.body.close()

    async def follow(self, call: Follow) -> ReadAhead:
        reply = await self._send(call)
        return ReadAhead(
            lambda: reply.next(Page, CHECKPOINT_S + ANSWER_S),
            reply.body.close,
            self._reactor,
        )

    async def _send(self, call: Call[Any]) -> _Reply:
        url, token, data = self._urls[0], self._tokens[0], gzip_messages.encode(call)
        headers = Headers(
            {"Authorization": [f"Bearer {token}"], "Content-Type": [GZIP]}
        )
        limit_s = CONNECT_S + ANSWER_S + len(data) / BYTES_PER_S_MIN
        sending = self._http.post(
            url + PATH,
            data=data,
            headers=headers,
            allow_redirects=False,
            unbuffered=True,
            reactor=self._reactor,
        )
        # Shield the request, or Twisted would wrap a cancellation or timeout in its own
        # errors.
        pending = shielded(sending)
        try:
            response = await pending.addTimeout(limit_s, self._reactor)
        except Exception as error:
            sending.cancel()
            raise self.unreachable(url, error) from None
        reply = _Reply(self, url, _Body(self._reactor))
        response.deliverBody(reply.body)
        if response.code == 200:
            self._why_refused = ""
            with suppress(ValueError, IndexError):  # A proxy may send no valid date.
                [date] = response.headers.getRawHeaders(b"date", [])
                self._on_date(stringToDatetime(date))
            return reply
        try:
            refusal = await reply.refusal(response.code)
        finally:
            reply.body.close()
        if isinstance(refusal, Unauthorized):
            if self._tokens[0] == token:
                self._tokens.rotate()
            if token != self._file_token:
                self._why_refused = str(refusal)
            refusal = Unauthorized(self._why_refused or str(refusal))
        if response.code in _FAILOVER_STATUSES and self._urls[0] == url:
            self._urls.rotate()
        raise refusal

    def unreachable(self, url: str, error: BaseException | str) -> Exception:
        """Give up an address, and return the error for its failure."""
        if isinstance(error, CancelledError):
            return error
        if self._urls[0] == url:
            self._urls.rotate()
            self.close()
        why = _describe(error)
        return PeerUnreachable(f"head office is unreachable at {url}: {why:.300}")


def _describe(error: BaseException | str) -> str:
    while reasons := getattr(error, "reasons", None):
        error = reasons[0].value
    if type(error).__name__ == "TimeoutError":
        return "no answer in time"
    if isinstance(error, errors.ConnectionRefusedError):
        return "connection refused"
    if isinstance(error, errors.ConnectionLost):
        return "connection lost"
    # Match the text: pyOpenSSL has no error classes for these failures.
    if "certificate verify failed" in (text := str(error)):
        return "its certificate is not from the CA in the link's file, or has expired"
    if "wrong version number" in text or "record layer failure" in text:
        return "it does not speak TLS"
    return text or type(error).__name__


class _Reply:
    """The messages in the body of one answer."""

    def __init__(self, office: RemoteOffice, url: str, body: _Body) -> None:
        self._office, self._url, self.body = office, url, body
        self._splitter, self._texts = gzip_messages.Splitter(), deque[bytes]()

    async def read(self, limit_s: float) -> bytes:
        try:
            return await self.body.read(limit_s)
        except Exception as error:
            raise self._office.unreachable(self._url, error) from None

    async def next(self, kind: object, limit_s: float) -> Any:
        while not self._texts:
            if not (data := await self.read(limit_s)):
                raise self._office.unreachable(self._url, "it has ended the answer")
            self._texts += self._splitter.feed(data)
        text = self._texts.popleft()
        if text.startswith(b'{"code":'):
            raise _error_of(text)
        return gzip_messages.decode(text, kind)

    async def refusal(self, status: int) -> Exception:
        text = b""
        while len(text) < _ERROR_BYTES_MAX and (data := await self.read(ANSWER_S)):
            text += data
        try:
            error = _error_of(text)
        except BadRequest:  # A proxy has answered, or the port has not read the path.
            if status == 413:
                return RequestTooLarge("a proxy refuses a request for its size (413)")
            why = f"it answers with {status}"
            with suppress(BadRequest):
                why += f": {gzip_messages.decode(text, Error).msg}"
            return self._office.unreachable(self._url, why)
        if status == 404 or (status == 401 and _UNKNOWN_SCOPE in str(error)):
            return self._office.unreachable(self._url, "it needs 0.8.0 or later")
        return error


def _error_of(text: bytes) -> KVSError:
    refusal = gzip_messages.decode(text, gzip_messages.Refusal)
    is_named = "head office" in refusal.msg
    return error_of(refusal.code)(
        refusal.msg if is_named else f"head office: {refusal.msg}"
    )
