"""The real blocking client on the HTTP port of a simulated node, for backups."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.python.monkey import MonkeyPatcher

from twisted_kvs.client import Client
from twisted_kvs.client.blocking import BlockingConnection
from twisted_kvs.runtime import clock

from .ends import End


class Killed(BaseException):
    """The command has ended as by ``kill -9``: it sends nothing more."""


class _Socket:
    """A connection to the HTTP port of a node; to wait on it lets time pass."""

    def __init__(self, terminal: Terminal) -> None:
        self._terminal, self._limit_s = terminal, 60.0
        self._transport, self._is_closed = StringTransport(), False
        cluster = terminal.cluster
        self._advance = cluster.machines.advance
        self._protocol = cluster.http_port(cluster.nodes()[0]).buildProtocol(None)
        self._protocol.makeConnection(self._transport)

    def has_input(self) -> bool:
        return bool(self._transport.value() or self._transport.disconnecting)

    def settimeout(self, limit_s: float) -> None:
        self._limit_s = limit_s

    def _wait(self, until: Callable[[], bool]) -> None:
        if not (until() or self._advance(self._limit_s, until=until)):
            raise TimeoutError

    def sendall(self, data: bytes) -> None:
        for line in data.splitlines(keepends=True):
            if line.startswith(b"{") and line.endswith(b"}\n"):
                self._terminal.next_line = line
                self._terminal.before_line()
            if self._terminal.is_killed:
                raise Killed
            self._wait(lambda: self._transport.producerState == "producing")
            self._protocol.dataReceived(line)

    def recv(self, size: int) -> bytes:
        self._wait(self.has_input)
        data: bytes = self._transport.value()
        self._transport.clear()
        return data

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._protocol.connectionLost(Failure(ConnectionDone()))


class _TerminalConnection(BlockingConnection):
    _socket: Any

    def is_open(self) -> bool:
        return not self._socket.has_input()

    def is_answered(self) -> bool:
        return not self.is_open()


class Terminal(Client):
    """The client of one command of an operator.  It opens no real socket."""

    def __init__(self, cluster: End) -> None:
        self.cluster = cluster
        self._now = cluster.machines.clock.seconds
        self.before_line: Callable[[], None] = lambda: None
        """Called before each line of a bulk load; it may set ``is_killed``."""
        self.next_line, self.is_killed = b"", False
        super().__init__(cluster.names[0], token="", ca="")

    def _open(self, node: object, timeout_s: float) -> BlockingConnection:
        socket: Any = _Socket(self)
        return _TerminalConnection(socket, self._now)

    @contextmanager
    def command(self) -> Iterator[None]:
        """Let the waits of one command pass in virtual time, and close the client."""
        advance = self.cluster.machines.advance
        with (
            MonkeyPatcher((time, "sleep", advance), (clock, "seconds", self._now)),
            self,
        ):
            yield
