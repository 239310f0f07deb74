"""
The line of a shop: a relay with a speed, which counts its bytes and can be cut.

As on a real line, all connections of a direction share one queue, so a small request
waits behind the bytes of a large one.  A full queue slows the senders down, and loses
nothing.  The headers of TCP and IP take no time, and are not counted.
"""

from __future__ import annotations

import math
import socket
import time
from contextlib import suppress
from queue import SimpleQueue
from threading import Lock, Thread

from .wire import RECV_BYTES, Address

SEGMENT_BYTES, QUEUE_BYTES = 1400, 16 * 1024
"""A line with a speed takes so many bytes at once, and queues about so many."""
DELAY_S = 0.025
"""A line with a speed delays each byte by this much, after its queue."""


class _Direction:
    """The queue of one direction."""

    def __init__(self, bytes_per_s: float) -> None:
        self._bytes_per_s, self._lock, self._empty_at = bytes_per_s, Lock(), 0.0
        self._is_slow = bytes_per_s < math.inf
        self.bytes = 0

    def carry(self, source: socket.socket, target: socket.socket) -> None:
        """Pass on the bytes of one connection until it ends."""
        queued: SimpleQueue[tuple[float, bytes]] = SimpleQueue()
        (sender := Thread(target=_deliver, args=(queued, target), daemon=True)).start()
        size, delay_s = (SEGMENT_BYTES, DELAY_S) if self._is_slow else (RECV_BYTES, 0)
        with suppress(OSError):
            while sender.is_alive() and (piece := source.recv(size)):
                sent_at = self._enqueue(len(piece))
                queued.put((sent_at + delay_s, piece))
                _sleep_until(sent_at - QUEUE_BYTES / self._bytes_per_s)
        queued.put((0, b""))
        sender.join()

    def _enqueue(self, size: int) -> float:
        """Return when bytes that join the queue now will have left it."""
        with self._lock:
            self.bytes += size
            self._empty_at = max(self._empty_at, time.monotonic())
            self._empty_at += size / self._bytes_per_s
            return self._empty_at


def _sleep_until(when: float) -> None:
    time.sleep(max(when - time.monotonic(), 0))


def _deliver(queued: SimpleQueue[tuple[float, bytes]], target: socket.socket) -> None:
    with suppress(OSError):
        for due, piece in iter(queued.get, (0, b"")):
            _sleep_until(due)
            target.sendall(piece)
    _shut_down(target)


def _shut_down(end: socket.socket) -> None:
    with suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)


class SlowLine:
    """Passes on what comes at one address to another, on threads of its own."""

    def __init__(self, at: Address, to: Address, bytes_per_s: float = math.inf) -> None:
        """Listen at once."""
        self.address, self._to, self._bytes_per_s = at, to, bytes_per_s
        self._up, self._down = _Direction(bytes_per_s), _Direction(bytes_per_s)
        self._open: set[socket.socket] = set()
        self._is_cut = False
        self.dialled_at: float | None = None
        """When the first connection since the last cut has come."""
        self._listener = self._new_socket()
        self._listener.bind(at)
        self._listener.listen()
        Thread(target=self._accept, daemon=True).start()

    @property
    def bytes(self) -> int:
        """The bytes of both directions so far."""
        return self._up.bytes + self._down.bytes

    def cut(self) -> None:
        """End all connections, and each new one until ``heal``."""
        self._is_cut, self.dialled_at = True, None
        for end in [*self._open]:
            _shut_down(end)

    def heal(self) -> None:
        self._is_cut = False

    def close(self) -> None:
        self.cut()
        _shut_down(self._listener)
        self._listener.close()

    def _new_socket(self) -> socket.socket:
        new = socket.socket()
        new.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._bytes_per_s < math.inf:
            # Else the buffers of loopback would take megabytes from a sender at once.
            new.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
            new.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * SEGMENT_BYTES)
        return new

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                Thread(target=self._serve, args=(near,), daemon=True).start()

    def _serve(self, near: socket.socket) -> None:
        with near, self._new_socket() as far, suppress(OSError):
            self._open.add(near)
            if not self._is_cut:
                self.dialled_at = self.dialled_at or time.monotonic()
                far.connect(self._to)
                down = Thread(target=self._down.carry, args=(far, near), daemon=True)
                down.start()
                self._up.carry(near, far)
                down.join()
        self._open.discard(near)
