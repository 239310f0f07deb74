"""
A minimal HTTP/1.1 client with a connection pool, for requests between nodes.

Twisted's own client takes longer for a request than the peer does for its answer, and
does not report progress.  This one does, so that ``Conversation`` can tell a slow
connection from a dead one.

Invariants: a connection carries one request at a time.  It is free again only when the
whole request was sent and the whole answer was read.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any
from typing import Protocol as TypingProtocol

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.client import ResponseDone
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgent, IBodyProducer, IResponse
from zope.interface import implementer

from twisted_kvs.core.errors import BadPeerMessage, PeerTimedOut

from .eager import EagerSender
from .envelope import PEER_HEADER
from .tls import TlsConnection, sender_of

UPLOAD_PIECE_BYTES = 64 * 1024
"""Bodies are written in pieces of this size; each one sent counts as progress."""
HEAD_BYTES_MAX = 256 * 1024
"""Limit for status line and headers of an answer, far above what a peer sends."""
_STATUS = re.compile(rb"HTTP/1\.[01] ([0-9]{3})(?: .*)?")
_SEAL = PEER_HEADER.lower().encode()
_LENGTH = re.compile(rb"[0-9]{1,18}")


class Lost(PeerTimedOut):
    """The connection was lost before the first byte of an answer."""


class ConnectionUser(TypingProtocol):
    """The callbacks of the request (``Conversation``) that uses a peer connection."""

    def progress(self) -> None:
        """Note that a part of the request was sent, or of the answer received."""

    def check_head(self, code: int, seals: list[bytes], length: int) -> None:
        """
        Verify the status and the signed header of an answer before its body is read.

        :param seals: the values of its signature header, ``KVS-Peer``.
        :raises BadPeerMessage: if the body must not be read.
        """


class PeerConnections:
    """The open connections to all peers, whether in use or idle."""

    def __init__(self) -> None:
        self._open: set[PeerConnection] = set()
        self._waiting: list[Deferred[None]] = []

    def add(self, connection: PeerConnection) -> None:
        self._open.add(connection)

    def discard(self, connection: PeerConnection) -> None:
        self._open.discard(connection)
        if not self._open:
            waiting, self._waiting = self._waiting, []
            for deferred in waiting:
                deferred.callback(None)

    def __len__(self) -> int:
        return len(self._open)

    def gone(self) -> Deferred[None]:
        if not self._open:
            return succeed(None)
        self._waiting.append(Deferred())
        return self._waiting[-1]


@implementer(IBodyProducer)
class Upload:
    """Writes the body of a request to a peer; a small one goes with the headers."""

    def __init__(self, body: bytes, connection: PeerConnection) -> None:
        self.length = len(body)
        self.connection = connection
        self.sent = False
        """Whether the whole body was written to the connection."""
        self._rest = memoryview(body)
        self._paused = False

    def startProducing(self, consumer: Any, head: bytes = b"") -> None:
        """Write ``head`` and the body, until the connection asks for a pause."""
        self._consumer = consumer
        if self.length > UPLOAD_PIECE_BYTES:
            consumer.registerProducer(self, True)
            self._write(head)
        else:
            self.sent = True
            self.connection.sender.send(head + self._rest)

    def pauseProducing(self) -> None:
        self._paused = True

    def resumeProducing(self) -> None:
        """Resume the upload; the drained buffer shows that the peer is not stalled."""
        self._paused = False
        self.connection.progress()
        self._write()

    def stopProducing(self) -> None:
        self._paused = True

    def _write(self, head: bytes = b"") -> None:
        while not (self._paused or self.sent):
            piece = head + self._rest[:UPLOAD_PIECE_BYTES]
            self._rest, head = self._rest[UPLOAD_PIECE_BYTES:], b""
            self.sent = not self._rest
            self._consumer.write(piece)
        if self.sent:
            self._consumer.unregisterProducer()


@implementer(IResponse)
class PeerResponse:
    """A peer's complete answer, with verified headers, as a response for treq."""

    version = b"HTTP", 1, 1
    code = 200
    phrase = b""
    request = previousResponse = None

    def __init__(self, body: bytes) -> None:
        self.body = body
        self.length = len(body)
        # Without headers treq neither decompresses the body, whose signature covers the
        # bytes on the wire, nor stores cookies.
        self.headers = Headers()

    def deliverBody(self, protocol: Any) -> None:
        """Pass the body to a protocol, as treq wants it."""
        protocol.dataReceived(self.body)
        protocol.connectionLost(Failure(ResponseDone()))

    def setPreviousResponse(self, response: IResponse) -> None:
        """Do nothing: peers do not redirect."""


class PeerConnection(Protocol):
    """An outgoing HTTP/1.1 connection to a peer, for one request at a time."""

    transport: Any
    sender: EagerSender | TlsConnection

    def __init__(self, connections: PeerConnections) -> None:
        self._connections = connections
        self.kept = False
        """Whether the connection is reused (keep-alive), not new for this request."""
        self.closing = False
        """Whether the peer has announced ``Connection: close`` in its answer."""
        self.user: ConnectionUser | None = None
        self._answered: Deferred[bytes] | None = None
        self._pieces: list[bytes] = []
        self._missing: int | None = None
        """Bytes of the answer's body that have not arrived; None within its headers."""

    def connectionMade(self) -> None:
        """Register the connection, and prepare to send without a reactor turn."""
        self._connections.add(self)
        self.sender = sender_of(self.transport)

    def request(self, head: bytes, upload: Upload) -> Deferred[bytes]:
        """
        Send one HTTP request over this connection.

        :param head: the first line and the headers without ``Content-Length``.
        :returns: fires with the body of the answer, whose headers were checked; fails
            with ``Lost``, ``PeerTimedOut`` or ``BadPeerMessage``.
        """
        answered: Deferred[bytes] = Deferred()
        self._answered = answered
        head = b"%bContent-Length: %d\r\n\r\n" % (head, upload.length)
        upload.startProducing(self.transport, head)
        return answered

    def progress(self) -> None:
        if self.user is not None:
            self.user.progress()

    def dataReceived(self, data: bytes) -> None:
        if self._answered is None:
            # No request is waiting for an answer.
            self.transport.abortConnection()
            return
        self._pieces.append(data)
        try:
            if self._missing is None:
                self._read_head()
            else:
                self._missing -= len(data)
            if self._missing is not None and self._missing <= 0:
                self._finish(self._missing)
            else:
                self.progress()
        except BadPeerMessage as error:
            self._fail(error)

    def _read_head(self) -> None:
        received = b"".join(self._pieces)
        head, end, body = received.partition(b"\r\n\r\n")
        self._pieces = [body if end else received]
        if len(head) > HEAD_BYTES_MAX:
            raise BadPeerMessage("the headers of the answer are too long")
        if not end:
            return
        first, *lines = head.split(b"\r\n")
        status = _STATUS.fullmatch(first)
        if status is None:
            raise BadPeerMessage("the answer is not HTTP")
        headers: dict[bytes, list[bytes]] = {}
        for line in lines:
            name, _, value = line.partition(b":")
            headers.setdefault(name.lower(), []).append(value.strip())
        lengths = headers.get(b"content-length", [])
        if len(lengths) != 1 or not _LENGTH.fullmatch(lengths[0]):
            raise BadPeerMessage("the answer has no valid Content-Length")
        length = int(lengths[0])
        ends = headers.get(b"connection", [])
        self.closing = b"close" in [value.lower() for value in ends]
        assert self.user is not None
        self.user.check_head(int(status[1]), headers.get(_SEAL, []), length)
        self._missing = length - len(body)

    def _finish(self, missing: int) -> None:
        if missing < 0:
            raise BadPeerMessage("the answer is longer than its Content-Length")
        answered, self._answered = self._answered, None
        body, self._pieces, self._missing = b"".join(self._pieces), [], None
        assert answered is not None
        answered.callback(body)

    def _fail(self, error: Exception) -> None:
        answered, self._answered = self._answered, None
        if answered is not None and not answered.called:
            answered.errback(error)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Fail the request that is not answered yet."""
        self._connections.discard(self)
        if self._pieces:
            self._fail(
                PeerTimedOut("the connection was lost in the middle of the answer")
            )
        else:
            self._fail(Lost("the connection was lost before the answer"))


class PeerPool:
    """
    The pool of keep-alive connections to one peer.

    If no connection is idle, a request starts to make a new one, and then takes
    whichever is available first: the new one, or one that another request has finished
    with.  If the request times out before, the connection is still made, and kept for
    the next request.  Otherwise, on a link with a high latency, no connection might
    ever be made in time.
    """

    def __init__(
        self, clock: IReactorTime, *, kept_max: int, making_max: int, idle_s: float
    ) -> None:
        """
        :param kept_max: the most idle connections to keep.
        :param making_max: the most connections to make at the same time; further
            requests wait for one of these.
        :param idle_s: how long an idle connection is kept.
        """
        self._clock = clock
        self._kept_max, self._making_max, self._idle_s = kept_max, making_max, idle_s
        self._idle: dict[PeerConnection, float] = {}
        """The idle connections, each with the time until which it is kept; the longest
        idle one first."""
        self._sweeping: IDelayedCall | None = None
        self._waiting: dict[Deferred[PeerConnection], None] = {}
        """Requests that wait for a connection, the oldest first."""
        self._making: set[Deferred[PeerConnection]] = set()

    def take(self) -> PeerConnection | None:
        """Take an idle connection, if any; give it back with ``free``, or close it."""
        while self._idle:
            connection, _ = self._idle.popitem()
            if connection.transport.connected:
                connection.kept = True
                return connection
        return None

    def wait(
        self, connect: Callable[[], Deferred[PeerConnection]]
    ) -> Deferred[PeerConnection]:
        """
        Wait for a connection; call this if ``take`` finds none.

        :param connect: makes a new one.
        """
        waiting: Deferred[PeerConnection] = Deferred(
            lambda _: self._waiting.pop(waiting)
        )
        self._waiting[waiting] = None
        if len(self._making) < self._making_max:
            making = connect()
            self._making.add(making)
            making.addBoth(self._made, making, waiting)
        return waiting

    def _made(
        self,
        made: PeerConnection | Failure,
        making: Deferred[PeerConnection],
        waiting: Deferred[PeerConnection],
    ) -> None:
        self._making.discard(making)
        if waiting in self._waiting:
            # This request comes first, even if others have waited longer: no other
            # connection is being made for it.
            del self._waiting[waiting]
            waiting.callback(made)
        elif not isinstance(made, Failure):
            self.free(made)

    def free(self, connection: PeerConnection) -> None:
        """Give a connection to the request that has waited longest, or keep it."""
        connection.user = None
        if not connection.transport.connected:
            return
        if self._waiting:
            connection.kept = True
            waiting = next(iter(self._waiting))
            del self._waiting[waiting]
            waiting.callback(connection)
            return
        if len(self._idle) >= self._kept_max:
            self._close_idle(1)
        self._idle[connection] = self._clock.seconds() + self._idle_s
        if self._sweeping is None:
            self._sweeping = self._clock.callLater(self._idle_s, self._sweep)

    def _sweep(self) -> None:
        self._sweeping, now = None, self._clock.seconds()
        self._close_idle(sum(until <= now for until in self._idle.values()))
        if self._idle:
            next_s = next(iter(self._idle.values())) - now
            self._sweeping = self._clock.callLater(next_s, self._sweep)

    def _close_idle(self, count: int) -> None:
        for connection in list(self._idle)[:count]:
            del self._idle[connection]
            connection.transport.loseConnection()

    def close_idle(self) -> None:
        self._close_idle(len(self._idle))
        if self._sweeping is not None:
            self._sweeping.cancel()
            self._sweeping = None

    def close(self) -> None:
        """Close the idle connections and stop making new ones."""
        for making in list(self._making):
            making.cancel()
        self.close_idle()


@implementer(IAgent)
class PeerAgent:
    """A Twisted agent that sends treq's requests over an already chosen connection."""

    def request(
        self, method: bytes, uri: bytes, headers: Any = None, bodyProducer: Any = None
    ) -> Deferred[Any]:
        upload: Upload = bodyProducer
        lines = [b"%b /%b HTTP/1.1\r\n" % (method, uri.split(b"/", 3)[3])]
        for name, values in headers.getAllRawHeaders():
            lines += [b"%b: %b\r\n" % (name, value) for value in values]
        answered = upload.connection.request(b"".join(lines), upload)
        return answered.addCallback(PeerResponse)
