"""
TLS between a TCP connection and the protocol that uses it.

The standard library encrypts.  Twisted's own layer takes three times the CPU time, and
a turn of the reactor more for each answer.

Invariant: once TLS has begun, nothing is sent or delivered in plain text.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import (
    IAddress,
    IProtocol,
    IPushProducer,
    ISSLTransport,
    IStreamClientEndpoint,
    ITransport,
)
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import classImplements, implementer

from .direct_send import EagerSender

HANDSHAKE = 0x16
"""The first byte of a TLS connection; no HTTP request begins with it."""
PIECE_BYTES = 16 * 1024
"""The most bytes that are encrypted or decrypted at once: one TLS record.  This bounds
OpenSSL's buffers, which never shrink while the connection is open."""
PATIENT = b"kvs-link"
"""
The protocol name that a shop offers beside HTTP (ALPN) to say that it can wait.  The
node then delays the handshake while it is busy: a thousand handshakes at once would
delay all other clients for seconds.
"""


class TlsFailed(Exception):
    """The TLS handshake with a peer has failed; the message says why."""


@implementer(IProtocol)
class TlsConnection:
    """
    A TLS layer: the protocol of a TCP connection, and transport of the protocol above.

    Whatever it does not implement is delegated to the TCP transport: producers,
    addresses, aborts.
    """

    transport: Any = None
    sender: EagerSender
    _tls: ssl.SSLObject | None = None
    """The TLS session; None while the connection is in plain text."""
    _is_ready = False
    """Whether the TLS handshake is complete."""
    _has_ended = False
    """Whether either end has closed TLS; then nothing more can be sent."""
    problem: ssl.SSLError | None = None
    """The error that has ended TLS."""

    def __init__(self, protocol: Any) -> None:
        self._protocol = protocol
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.transport, name)

    @property
    def connected(self) -> bool:
        return not self._has_ended and bool(self.transport.connected)

    # The protocol of the TCP connection.

    def makeConnection(self, transport: Any) -> None:
        self.transport, self.sender = transport, EagerSender(transport)
        self.connectionMade()

    def connectionMade(self) -> None:
        self._protocol.makeConnection(self)

    def begin(
        self, context: ssl.SSLContext, *, is_server: bool, host: str | None = None
    ) -> None:
        self._tls = context.wrap_bio(self._incoming, self._outgoing, is_server, host)
        self._advance()

    def dataReceived(self, data: bytes) -> None:
        if self._tls is None:
            self._protocol.dataReceived(data)
            return
        for piece in _pieces(data):
            if not self._has_ended:
                self._incoming.write(piece)
                self._advance()

    def _advance(self) -> None:
        """
        Continue the handshake, then decrypt and deliver the input received so far.
        """
        tls = self._tls
        assert tls is not None
        try:
            if not self._is_ready:
                tls.do_handshake()
                self._is_ready = True
                self.secured_now()
            # Read only while input is pending; more would cost an exception.
            while self._incoming.pending or tls.pending():
                data = tls.read(PIECE_BYTES)
                if not data:
                    self._end()
                    break
                self._protocol.dataReceived(data)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self.problem = error
            self._end()
        self._flush()

    def _end(self) -> None:
        self._has_ended = True
        self._flush()
        self.transport.loseConnection()

    def secured_now(self) -> None:
        """Hook for subclasses, called when the TLS handshake is complete."""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        # Break the reference cycle, or OpenSSL's 45 KB would stay until the next full
        # garbage collection.
        protocol, self._protocol = self._protocol, Protocol()
        protocol.connectionLost(reason)

    # The transport of the protocol above.

    def write(self, data: bytes) -> None:
        """
        Send data; data that is written before the handshake is complete is dropped.
        """
        if self._tls is None:
            self.sender.send(data)
        elif self._is_ready and not self._has_ended:
            for piece in _pieces(data):
                self._tls.write(piece)
                self._flush()

    send = write

    def writeSequence(self, data: Iterable[bytes]) -> None:
        self.write(b"".join(data))

    def _flush(self) -> None:
        if self._outgoing.pending:
            self.sender.send(self._outgoing.read())

    def loseConnection(self) -> None:
        """Close once all data is sent, without waiting for the peer's close_notify."""
        if self._tls is not None:
            self._has_ended = True
            # unwrap() sends close_notify, and raises because the peer's has not come.
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._flush()
        self.transport.loseConnection()

    def loseWriteConnection(self) -> None:
        """
        Half-close a plain-text connection.  Do nothing with TLS, which has no
        half-close.
        """
        if self._tls is None:
            self.transport.loseWriteConnection()

    def getHandle(self) -> object:
        """Return the TLS session, if any, not the socket: no caller may bypass TLS."""
        return self._tls

    def closed_by_peer(self) -> bool:
        return self._has_ended or self.sender.closed_by_peer()


# Declared on the class: doing it for each connection would take 0.2 ms.
classImplements(TlsConnection, ISSLTransport, IPushProducer)


class TlsServer(TlsConnection):
    """An incoming connection that detects from its first byte whether it is TLS."""

    _has_begun = False
    _deferred_input = b""
    """The input of a handshake that waits."""

    def __init__(
        self,
        protocol: Any,
        context: Callable[[], ssl.SSLContext],
        *,
        refuse: Callable[[], None] | None,
        defer: Callable[[Callable[[], None]], bool] = lambda _: False,
        for_shops: Callable[[], ssl.SSLContext] | None = None,
    ) -> None:
        """
        :param context: returns the server's TLS context; called when TLS begins.
        :param refuse: called when plain text begins; None: plain text is allowed.
        :param defer: returns whether a ``PATIENT`` handshake must wait; it then calls
            its argument later.
        :param for_shops: takes the place of ``context`` for such a handshake.
        """
        super().__init__(protocol)
        self._context, self._refuse, self._defer = context, refuse, defer
        self._for_shops = for_shops or context

    def dataReceived(self, data: bytes) -> None:
        """
        Start TLS if the connection's first byte asks for it, then process the data.
        """
        if self._has_begun:
            super().dataReceived(data)
        elif self._deferred_input:
            self._deferred_input += data
            if len(self._deferred_input) > PIECE_BYTES:
                self._begin()
        else:
            self._deferred_input = data
            is_patient = data[0] == HANDSHAKE and PATIENT in data
            if not (is_patient and self._defer(self._begin)):
                self._begin()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._refuse = None  # Drop its reference to the protocol.
        super().connectionLost(reason)

    def _begin(self) -> None:
        data, self._deferred_input, self._has_begun = self._deferred_input, b"", True
        if data and self.connected:
            if data[0] == HANDSHAKE:
                context = self._for_shops if PATIENT in data else self._context
                self.begin(context(), is_server=True)
            elif self._refuse is not None:
                self._refuse()
            super().dataReceived(data)


class TlsClient(TlsConnection):
    """An outgoing TLS connection to a peer, or to head office."""

    def __init__(
        self, protocol: Any, context: ssl.SSLContext, host: str | None = None
    ) -> None:
        """:param host: the name to ask for, and to check if the context does that."""
        super().__init__(protocol)
        self._context, self._host = context, host
        self.secured: Deferred[None] = Deferred()
        """Fires after the handshake, or fails with ``TlsFailed``."""

    def connectionMade(self) -> None:
        super().connectionMade()
        self.begin(self._context, is_server=False, host=self._host)

    def secured_now(self) -> None:
        self.secured.callback(None)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        super().connectionLost(reason)
        if not self.secured.called:
            self.secured.errback(TlsFailed(_explain(self.problem)))


class OneProtocol(Factory):
    """A factory for one given protocol instance, without Twisted's two log lines."""

    noisy = False

    def __init__(self, protocol: Any) -> None:
        self._protocol = protocol

    def buildProtocol(self, addr: IAddress | None) -> Any:
        return self._protocol


async def connect_secured(
    endpoint: IStreamClientEndpoint, protocol: Any, context: ssl.SSLContext
) -> None:
    """
    Connect a protocol over TLS.

    :raises TlsFailed: if the other end accepts the connection, but not TLS, or if its
        certificate is not valid.
    """
    client = TlsClient(protocol, context)
    await endpoint.connect(OneProtocol(client))
    try:
        await client.secured
    except CancelledError:
        client.transport.abortConnection()
        raise


def sender_of(transport: ITransport) -> EagerSender | TlsConnection:
    """Return an object that writes to a transport at once, with or without TLS."""
    if isinstance(transport, TlsConnection):
        return transport
    return EagerSender(transport)


def _pieces(data: bytes) -> Iterable[bytes | memoryview]:
    if len(data) <= PIECE_BYTES:
        return (data,) if data else ()
    view = memoryview(data)
    return (view[at : at + PIECE_BYTES] for at in range(0, len(data), PIECE_BYTES))


def _explain(problem: ssl.SSLError | None) -> str:
    if problem is None:
        return "the connection was lost during the handshake"
    if isinstance(problem, ssl.SSLCertVerificationError):
        return f"its certificate is not valid: {problem.verify_message}"
    reason = (problem.reason or "unknown error").replace("_", " ").lower()
    return f"it does not speak TLS, or no version that this node accepts ({reason})"
