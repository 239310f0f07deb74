"""
TCP between a shop and head office, as slow and unreliable as a real line.

The real dialler and the real HTTP port run on it, so their time limits decide what
arrives.  All connections share one queue in each direction.  A ``Proxy`` stands in
front of head office's port.
"""

from __future__ import annotations

import math
import re
import ssl
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.interfaces import IConsumer, IPushProducer, ITransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from twisted_kvs.links.calls.reports import Route

PACKET_BYTES, HEADER_BYTES = 1400, 52
"""The payload of a packet, and its headers of IP and TCP."""
WINDOW_BYTES = 4 * PACKET_BYTES
"""How much of one connection waits in the shared queue, at the least."""
TWISTED_BYTES = 64 * 1024
"""Twisted pauses a producer if so much waits outside the kernel's buffer."""
_ONE_ADDRESS = Route(("http://office.test:8080",))
_LENGTH = re.compile(rb"(?im)^content-length: *(\d+)")
_TOO_LARGE = (
    b"HTTP/1.1 413 Request Entity Too Large\r\nServer: nginx\r\n"
    b"Content-Type: text/html\r\nContent-Length: 13\r\nConnection: close\r\n\r\n"
    b"<html></html>"
)


@dataclass(eq=False)
class Direction:
    """The queue that all connections share in one direction."""

    bytes_per_s: float = math.inf
    carried: int = 0
    """All bytes so far, with the headers of HTTP, TCP and IP."""
    free_at: float = 0.0

    def enqueue(self, size: int, now: float) -> float:
        """Return the seconds until so many bytes have left the queue."""
        size += HEADER_BYTES * max(math.ceil(size / PACKET_BYTES), 1)
        self.carried += size
        self.free_at = max(self.free_at, now) + size / self.bytes_per_s
        return self.free_at - now


class Request(NamedTuple):
    """Where a request has arrived."""

    host: str
    cluster: Any
    has_token: bool


@dataclass(eq=False)
class Wire:
    """The properties of a line; a test may change them at any time."""

    up: Direction = field(default_factory=Direction)
    down: Direction = field(default_factory=Direction)
    request_bytes_max: float = math.inf
    """The proxy answers a longer body with 413, as nginx does above 1 MiB."""
    refused_requests: int = 0
    buffers_requests: bool = False
    """Whether the proxy passes on only whole requests, as nginx does."""
    buffer_bytes: int = 64 * 1024
    """How far a sender may run ahead of the line: the buffers of kernel and proxy."""
    is_silent: bool = False
    """Whether a cut resets no connection, so that only time limits end them."""
    hosts: dict[str, Any] = field(default_factory=dict)
    """The ``Cluster`` at each host name, or None.  Without an entry, ``office.test``
    leads to head office, and other names refuse connections.  A change resets the
    connections to that name."""
    certificates: dict[str, ssl.SSLContext] = field(default_factory=dict)
    """For the host names that speak TLS."""
    read_only: set[str] = field(default_factory=set)
    """The host names whose proxy passes on only ``GET``."""
    in_file: Route = _ONE_ADDRESS
    """The addresses and the CA with which a node of the shop starts."""
    requests: list[Request] = field(default_factory=list)
    """All requests that have reached a proxy whole."""

    @classmethod
    def of(cls, kbit_per_s: float, **more: Any) -> Wire:
        """Return a line with one speed in both directions."""
        wire = cls(**more)
        wire.set_speed(kbit_per_s)
        return wire

    def set_speed(self, kbit_per_s: float) -> None:
        self.up.bytes_per_s = self.down.bytes_per_s = kbit_per_s * 125

    @property
    def carried(self) -> int:
        return self.up.carried + self.down.carried


@implementer(ITransport, IConsumer, IPushProducer)
class Socket:
    """One end of a connection; it behaves as Twisted's TCP transports do."""

    other: Socket

    def __init__(
        self,
        protocol: Any,
        wire: Wire,
        direction: Direction,
        clock: Any,
        delay_s: Callable[[], float],
    ) -> None:
        """:param direction: in which this end sends."""
        self.protocol, self._wire, self._direction = protocol, wire, direction
        self._clock, self._delay_s = clock, delay_s
        self.deliver: Callable[[Callable[[], None]], None] = lambda arrive: arrive()
        """Runs a call for this end; if its process is suspended, when that resumes."""
        self.connected, self.disconnecting = True, False
        self.is_cut = False
        """Whether nothing leaves or arrives any more."""
        self._unsent, self._under_way = bytearray(), 0
        self._arrives_at = 0.0
        self._unread = deque[bytes]()
        """What has arrived; an empty piece is the end."""
        self._is_reading, self._is_sending, self._has_ended = True, False, False
        self._producer: Any = None
        self._is_producer_paused = False

    def write(self, data: bytes) -> None:
        if not self.connected or self.disconnecting:
            return
        self._unsent += data
        is_full = len(self._unsent) > self._wire.buffer_bytes + TWISTED_BYTES
        if is_full and self._producer and not self._is_producer_paused:
            self._is_producer_paused = True
            self._producer.pauseProducing()
        self._send_soon()

    def writeSequence(self, data: Any) -> None:
        self.write(b"".join(data))

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self._producer, self._is_producer_paused = producer, False

    def unregisterProducer(self) -> None:
        self._producer = None

    def pauseProducing(self) -> None:
        self._is_reading = False

    def resumeProducing(self) -> None:
        if not self._is_reading:
            self._is_reading = True
            self._later(0, self._read)

    def stopProducing(self) -> None:
        self.loseConnection()

    def loseConnection(self) -> None:
        self.disconnecting = True
        self._send_soon()

    def abortConnection(self) -> None:
        self.disconnecting = True
        self._later(0, partial(self.lose, error.ConnectionAborted()))
        if not self.is_cut:
            self.other._later(self._delay_s(), self.other.lose)
        self.is_cut = True

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", "192.0.2.1", 1)

    getHost = getPeer

    def setTcpNoDelay(self, is_on: bool) -> None:
        """Do nothing, since no write waits for another."""

    def lose(self, reason: Exception | None = None) -> None:
        """Close the connection for the protocol; by default with a reset."""
        if self.connected:
            self.connected = False
            self.is_cut |= not isinstance(reason, error.ConnectionDone)
            if self._producer:
                self._producer.stopProducing()
            self.protocol.connectionLost(Failure(reason or error.ConnectionLost()))

    def _later(self, seconds: float, call: Callable[[], None]) -> None:
        self._clock.callLater(seconds, self.deliver, call)

    def _send_soon(self) -> None:
        if not self._is_sending:
            self._is_sending = True
            self._later(0, self._send)

    def _send(self) -> None:
        self._is_sending = False
        speed = min(self._direction.bytes_per_s, 1e9)
        window = WINDOW_BYTES + speed * (4 * self._delay_s() + 0.02)
        size = PACKET_BYTES * math.ceil(min(speed / 50, 64_000) / PACKET_BYTES)
        while self._unsent and self._under_way < window and not self.is_cut:
            self._transmit(bytes(self._unsent[:size]))
            del self._unsent[:size]
        if self.disconnecting and not (self._unsent or self._has_ended or self.is_cut):
            self._has_ended = True
            self._transmit(b"")
        if len(self._unsent) <= self._wire.buffer_bytes and self.connected:
            if self.disconnecting:
                self.lose(error.ConnectionDone())
            elif self._producer and self._is_producer_paused:
                self._is_producer_paused = False
                self._producer.resumeProducing()

    def _transmit(self, data: bytes) -> None:
        now = self._clock.seconds()
        wait_s = self._direction.enqueue(len(data), now) + self._delay_s()
        # Keep the order, also if the line has just become faster.
        self._arrives_at = max(self._arrives_at + 1e-9, now + wait_s)
        self._under_way += len(data)
        self.other._later(self._arrives_at - now, partial(self.other._arrive, data))

    def _arrive(self, data: bytes) -> None:
        if self.other.is_cut:
            return
        if self.connected:
            self._unread.append(data)
            self._read()
        elif data:
            self.other.is_cut = True
            # Reset the sender only after what this end has sent before it closed.
            wait_s = max(self._arrives_at - self._clock.seconds(), 0) + self._delay_s()
            self.other._later(wait_s, self.other.lose)

    def _read(self) -> None:
        while self._unread and self._is_reading and self.connected:
            if not (data := self._unread.popleft()):
                self.lose(error.ConnectionDone())
            elif not self.disconnecting:
                self.protocol.dataReceived(data)
            self.other._under_way -= len(data)
            if self.other._unsent:
                self.other._send_soon()


class Proxy(Protocol):
    """Reads the requests of one connection, and passes them on to head office."""

    transport: Any

    def __init__(
        self, port: Any, wire: Wire, passes: Callable[[Proxy, bytes, bytes], bool]
    ) -> None:
        """
        :param port: the protocol of head office's HTTP port.
        :param passes: gets the head and the body of each whole request; if it returns
            False, the end of that request waits for ``pass_on``.
        """
        self._port, self._wire, self._passes = port, wire, passes
        self._request, self._passed = bytearray(), 0
        self._is_open, self._has_refused = True, False

    def connectionMade(self) -> None:
        self._port.makeConnection(self.transport)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._is_open = False
        self._port.connectionLost(reason)

    def dataReceived(self, data: bytes) -> None:
        if self._has_refused:
            return
        self._request += data
        if (body_at := self._request.find(b"\r\n\r\n") + 4) < 4:
            return
        announced = _LENGTH.search(self._request, 0, body_at)
        assert announced or self._request.startswith(b"GET "), "a body needs a length"
        if (
            length := int(announced[1]) if announced else 0
        ) > self._wire.request_bytes_max:
            self._has_refused = True  # The client closes, as the answer asks it to.
            self._wire.refused_requests += 1
            self.transport.write(_TOO_LARGE)
        elif len(self._request) < body_at + length:
            if not self._wire.buffers_requests:
                self._port.dataReceived(bytes(self._request[self._passed :]))
                self._passed = len(self._request)
        elif self._passes(
            self, bytes(self._request[:body_at]), bytes(self._request[body_at:])
        ):
            self.pass_on()

    def pass_on(self) -> None:
        """Give head office the rest of a whole request."""
        rest = bytes(self._request[self._passed :])
        self._request, self._passed = bytearray(), 0
        if self._is_open:
            self._port.dataReceived(rest)
