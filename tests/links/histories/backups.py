"""Runs the real ``kvs export`` and ``kvs import`` against a simulated node."""

from __future__ import annotations

import inspect
import io
import os
import time
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

import click
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.python.monkey import MonkeyPatcher

from tests.links.chain import Chain, Cluster
from twisted_kvs.cli.client_options import Incomplete
from twisted_kvs.cli.commands.export import INCOMPLETE, export
from twisted_kvs.cli.main import main
from twisted_kvs.client import Client
from twisted_kvs.client.blocking import BlockingConnection
from twisted_kvs.runtime import clock


class Killed(BaseException):
    """The command has ended as by ``kill -9``: it sends nothing more."""


class _Socket:
    """A connection to the HTTP port of a node; to wait on it lets time pass."""

    def __init__(self, terminal: Terminal) -> None:
        self._terminal, self._limit_s = terminal, 60.0
        self._transport, self._is_closed = StringTransport(), False
        cluster = terminal.cluster
        self._protocol = cluster.http_port(cluster.nodes()[0]).buildProtocol(None)
        self._protocol.makeConnection(self._transport)

    def has_input(self) -> bool:
        return bool(self._transport.value() or self._transport.disconnecting)

    def settimeout(self, limit_s: float) -> None:
        self._limit_s = limit_s

    def _wait(self, until: Callable[[], bool]) -> None:
        if not (until() or self._terminal.chain.advance(self._limit_s, until=until)):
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


class _Connection(BlockingConnection):
    _socket: Any

    def is_open(self) -> bool:
        return not self._socket.has_input()

    def is_answered(self) -> bool:
        return not self.is_open()


class Terminal(Client):
    """The client of one command of an operator.  It opens no real socket."""

    def __init__(self, chain: Chain, cluster: Cluster) -> None:
        self.chain, self.cluster = chain, cluster
        self._now = chain.machines.clock.seconds
        self.before_line: Callable[[], None] = lambda: None
        """Called before each line of a bulk load; it may set ``is_killed``."""
        self.next_line, self.is_killed = b"", False
        super().__init__(cluster.names[0], token="", ca="")

    def _open(self, node: object, timeout_s: float) -> BlockingConnection:
        socket: Any = _Socket(self)
        return _Connection(socket, self._now)

    def save_backup(self, path: str) -> None:
        """Run ``kvs export``; take its backup also if a member does not answer."""
        try:
            self.run_command(export, "--allow-empty", "--output", path)
        except Incomplete:
            os.replace(path + INCOMPLETE, path)

    def run_command(self, command: click.Command, *words: str) -> None:
        """Run a command of ``kvs`` in simulated time, and drop its output."""
        assert command.callback is not None
        # A command keeps the help option of its first run, also for later tests.
        parent = click.Context(main, **main.context_settings)
        waits = MonkeyPatcher(
            (time, "sleep", self.chain.advance), (clock, "seconds", self._now)
        )
        with (
            redirect_stdout(io.TextIOWrapper(io.BytesIO())),
            redirect_stderr(io.TextIOWrapper(io.BytesIO())),
            command.make_context(command.name, [*words], parent) as context,
            self,
        ):
            for name in "nodes", "ca", "payload_file":  # These only make a client.
                del context.params[name]
            run = inspect.unwrap(command.callback)
            waits.runWithPatches(run, self, **context.params)
