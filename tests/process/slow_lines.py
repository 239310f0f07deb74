"""A TCP relay in front of a node, whose speed a test can change."""

from __future__ import annotations

import socket
import time
from contextlib import suppress
from threading import Lock, Thread

from .redis_servers import Address

_PIECE_BYTES = 2**14


class SlowLine:
    """All connections share its speed, in both directions."""

    def __init__(self, at: Address, to: Address) -> None:
        self.bytes_per_s: float | None = None
        self._to, self._turn, self._free_at = to, Lock(), 0.0
        self._listener = socket.create_server(at)
        Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                Thread(target=self._serve, args=(near,), daemon=True).start()

    def _serve(self, near: socket.socket) -> None:
        with near, suppress(OSError), socket.create_connection(self._to) as far:
            back = Thread(target=self._pass_on, args=(far, near), daemon=True)
            back.start()
            self._pass_on(near, far)
            back.join()

    def _pass_on(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while piece := source.recv(_PIECE_BYTES):
                if rate := self.bytes_per_s:
                    with self._turn:
                        now = time.monotonic()
                        self._free_at = max(self._free_at, now) + len(piece) / rate
                        wait_s = self._free_at - now
                    time.sleep(wait_s)
                target.sendall(piece)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
