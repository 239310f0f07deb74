"""Write to a socket at once, without waiting for the next turn of the reactor."""

from __future__ import annotations

import socket
import struct
import sys
from contextlib import suppress
from functools import partial
from typing import Any

from twisted.internet.interfaces import ISystemHandle, ITCPTransport, ITransport

if sys.platform == "linux":
    import fcntl

_SIOCOUTQ, _SIOCOUTQNSD = 0x5411, 0x894B
"""Ask Linux how many bytes of a TCP socket are not acknowledged, or not transmitted."""
_TCP_INFO, _TCP_CLOSE = struct.Struct("B51xI"), 7
"""``_TCP_INFO`` unpacks the state of a Linux socket, and the milliseconds since its
last input.  ``_TCP_CLOSE`` is the state after a reset."""
_ALIVE_MS = 1000
"""A machine that has sent data within this time cannot have rebooted since."""
_KEEPALIVE_OPTIONS = {"TCP_KEEPIDLE": 300, "TCP_KEEPINTVL": 100, "TCP_KEEPCNT": 3}
"""The keepalive settings of Redis.  With the system's defaults, probes would begin only
after two hours."""


def buffered_bytes(transport: Any) -> int:
    """Return the bytes in the send buffer of a socket's transport."""
    queued = transport._tempDataLen  # noqa: SLF001  # Twisted has no public way to ask
    return int(len(transport.dataBuffer) - transport.offset + queued)


class EagerSender:
    """
    Writes directly to a connection's socket, bypassing Twisted's send buffer.

    Twisted would wait for the next turn of the reactor, which costs more than to send.
    Once the kernel's buffer has been full, all writes go through the transport, whose
    buffer may hold data that must be sent first.
    """

    def __init__(self, transport: ITransport) -> None:
        """Wrap a connected transport; without a plain socket, all writes go to it."""
        self._transport = transport
        if ITCPTransport.providedBy(transport):
            # Set TCP_NODELAY, Twisted's default only since 24.10; without it small
            # messages wait 40 ms.
            transport.setTcpNoDelay(True)
        handle = transport.getHandle() if ISystemHandle.providedBy(transport) else None
        self._socket = handle if isinstance(handle, socket.socket) else None
        self._uses_transport = self._socket is None
        self.written = 0
        """How many bytes ``send`` has taken, whether transmitted or still buffered."""

    def send(self, data: bytes) -> None:
        """Write to the socket now; the transport buffers what the kernel refuses."""
        self.written += len(data)
        if not self._uses_transport:
            assert self._socket is not None
            try:
                sent = self._socket.send(data)
            except OSError:
                sent = 0  # If this is more than a full buffer, the transport finds out.
            if sent == len(data):
                return
            self._uses_transport = True
            data = data[sent:]
        self._transport.write(data)

    def drop_buffer(self) -> None:
        """
        Free what a lost connection has not sent.  Twisted keeps it with the transport,
        which waits for the garbage collector, because a connection is full of cycles.
        """
        transport: Any = self._transport
        if self._socket is not None:
            transport.dataBuffer, transport.offset = b"", 0
            transport._tempDataBuffer, transport._tempDataLen = [], 0  # noqa: SLF001  # Twisted has no public way

    def keep_alive(self) -> None:
        """Enable TCP keepalive, which closes the connection to a dead peer."""
        if self._socket is not None and ITCPTransport.providedBy(self._transport):
            # Ignore errors: the other end may be gone, or this is a Unix socket.
            with suppress(OSError):
                self._transport.setTcpKeepAlive(True)
                for name in filter(partial(hasattr, socket), _KEEPALIVE_OPTIONS):
                    option = getattr(socket, name)
                    self._socket.setsockopt(
                        socket.IPPROTO_TCP, option, _KEEPALIVE_OPTIONS[name]
                    )

    def receive_buffer_bytes(self) -> int:
        """Return the size of the kernel's buffer for input; 0 without a socket."""
        if self._socket is not None:
            with suppress(OSError):
                return self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)
        return 0

    def undelivered_bytes(self) -> int:
        """
        Return the bytes in Twisted's send buffer, and on Linux those that TCP has not
        acknowledged.
        """
        if self._socket is None:
            return 0
        unsent = buffered_bytes(self._transport)
        if sys.platform == "linux":
            with suppress(OSError):
                unsent += _unacknowledged(self._socket)
        return unsent

    def was_reset(self) -> bool:
        """
        Return whether the other end has reset the connection, perhaps without reading.
        """
        try:
            if self._socket is not None:
                self._socket.send(b"")
        except OSError as error:
            return not isinstance(error, BlockingIOError)
        return False

    def closed_by_peer(self) -> bool:
        """
        Return whether the other end has closed the connection.

        A process that was suspended reads old requests first, and Twisted reports only
        later that their client has given up.  So this peeks at the socket.
        """
        if self._socket is None:
            return False
        try:
            return not self._socket.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return False
        except OSError:
            return True


if sys.platform == "linux":

    def _unacknowledged(tcp: socket.socket) -> int:
        info = tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        state, silent_ms = _TCP_INFO.unpack(info)
        # After a reset, count only untransmitted bytes: some clients read a reply and
        # close with a reset, before their delayed acknowledgement is due.
        has_left = state == _TCP_CLOSE and silent_ms < _ALIVE_MS
        answer = fcntl.ioctl(tcp, _SIOCOUTQNSD if has_left else _SIOCOUTQ, bytes(4))
        return int.from_bytes(answer, sys.byteorder)
