"""A line that can be cut.  A real shop dials head office directly."""

import socket
from contextlib import suppress
from threading import Thread


class Line:
    """Forwards the connections to one local port to another."""

    def __init__(self, port, target):
        self.is_cut = False
        self._target = ("127.0.0.1", target)
        self._server = socket.create_server(("127.0.0.1", port))
        self._ends = set()
        Thread(target=self._accept, daemon=True).start()

    def cut(self):
        """Break all connections, and all new ones until ``mend``."""
        self.is_cut = True
        self._hang_up(*self._ends)

    def mend(self):
        self.is_cut = False

    def _accept(self):
        while True:
            near, _ = self._server.accept()
            Thread(target=self._connect, args=[near], daemon=True).start()

    def _connect(self, near):
        with suppress(OSError), near, socket.create_connection(self._target) as far:
            self._ends.add(near)
            Thread(target=self._carry, args=[far, near], daemon=True).start()
            self._carry(near, far)
        self._ends.discard(near)

    def _carry(self, source, target):
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (chunk := source.recv(65536)) and not self.is_cut:
                target.sendall(chunk)
        self._hang_up(source, target)

    def _hang_up(self, *ends):
        for end in ends:
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
