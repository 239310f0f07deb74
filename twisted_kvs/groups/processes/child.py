"""
The child process of one group: its start, signals and shared port.

A node without groups needs none of this.

Rules: G2, groups; G3, a machine lives and dies as a whole.
"""

from __future__ import annotations

import os
import pickle
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from threading import Thread
from typing import IO, Any, NamedTuple

from twisted.application.service import IService, Service
from twisted.internet.defer import Deferred, ensureDeferred, maybeDeferred
from twisted.internet.error import ReactorNotRunning
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Factory
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import globalLogBeginner

from twisted_kvs.core.errors import KVSError
from twisted_kvs.groups.connections import GroupConnections, Procedure
from twisted_kvs.limits.admission import PortState
from twisted_kvs.peers.sockets.tls import OneProtocol
from twisted_kvs.service.configuration.options import Configuration
from twisted_kvs.service.lifecycle import ANSWER_S, Close, KVSService, one_line
from twisted_kvs.service.log.queue import LogQueue

from .layout import GroupLayout, PortRange

FIRST_GROUP_FD = 3
"""In a child, the socket to group ``n`` has the descriptor ``FIRST_GROUP_FD + n``."""
HURRY = signal.SIGUSR2
"""
The signal that stops a child without a drain, the wait for its clients to leave.  A
second SIGTERM cannot be used for this, because a normal stop may already deliver two:
one from the init system, and one from the launcher.
"""
BLOCKED = signal.SIGINT, signal.SIGUSR1, signal.SIGHUP
"""A child starts with these signals blocked.  SIGINT and SIGUSR1 stay blocked: they are
for the launcher, though a terminal sends Ctrl-C to all processes."""

HEARTBEAT_S = 0.5
"""A stopping child sends the launcher an empty line this often, to show that it does
not hang."""

_IS_CLOSING: Procedure[None, bool] = Procedure("stays", None, bool, limit_s=2.5)
"""Asks whether a process is still closing its client connections.  The process waits
briefly for them before it answers.  "stays" is the name on the wire."""


class GroupProcess(NamedTuple):
    """Connects a group's node to the other groups, and to the public port."""

    connections: GroupConnections
    listen: Callable[[Factory], IService]
    """Returns the service that listens on the public port."""
    unnamed: frozenset[str] = frozenset()
    """As in ``GroupLayout``."""


class SharedPort(Service):
    """
    Listens on the public port; the kernel divides its connections among the groups.
    """

    def __init__(self, reactor: Any, ports: PortRange, factory: Factory) -> None:
        self._reactor, self._http_ports, self._factory = reactor, ports, factory
        self._port: Any = None

    def privilegedStartService(self) -> None:
        """:raises BadConfiguration: if the port cannot be opened."""
        with self._http_ports.listen(
            self._http_ports.ports[0], shared=True
        ) as listening:
            listening.setblocking(False)
            self._port = self._reactor.adoptStreamPort(
                listening.fileno(), listening.family, self._factory
            )

    def stopService(self) -> Deferred[None]:
        super().stopService()
        return maybeDeferred(self._port.stopListening)


def _adopt_sockets(reactor: Any, connections: GroupConnections) -> None:
    """Take over the sockets that the launcher has given to this process."""
    for group, connection in connections.by_group.items():
        with socket.socket(fileno=FIRST_GROUP_FD + group) as end:
            end.setblocking(False)
            factory = OneProtocol(connection)
            reactor.adoptStreamConnection(end.fileno(), end.family, factory)


def close_together(
    connections: GroupConnections, close: Close, state: PortState, clock: IReactorTime
) -> Close:
    """
    Return a function that closes this process's client connections, and waits until the
    processes of the other groups have closed theirs.

    This node must keep running while those processes finish their requests, which they
    may relay to it.
    """
    is_closed = False

    async def is_closing() -> bool:
        until = clock.seconds() + ANSWER_S / 2
        while not is_closed and clock.seconds() < until:
            await deferLater(clock, 0.01)
        return state.draining and not is_closed

    async def close_all() -> None:
        nonlocal is_closed
        await close()
        is_closed = True
        # Ignore errors: a process that has ended or hangs has no requests.
        with suppress(KVSError):
            while True in await connections.call_all(_IS_CLOSING, None):
                pass

    connections.serve(_IS_CLOSING, lambda _: ensureDeferred(is_closing()))
    return lambda: ensureDeferred(close_all())


def run_child(
    reactor: Any,
    build: Callable[[Configuration, GroupProcess], KVSService],
    log: LogQueue,
) -> None:
    """
    Run the node of the group that the launcher names on standard input.

    :raises SystemExit: with one line, if it cannot start.
    """
    # Open the launcher's pipe without ``sys.stdin``: Python aborts at its exit if a
    # thread is blocked in a read of that object.
    pipe = os.fdopen(0, "rb", closefd=False)
    layout: GroupLayout = pickle.load(pipe)  # noqa: S301 - from the launcher
    # Use a thread, because the node's start or a slow disk may block the reactor.
    Thread(target=_follow_launcher, args=[pipe, log], daemon=True).start()
    style = replace(layout.configuration.log, form="json")
    observers = [style.observer(sys.stdout, log)]
    globalLogBeginner.beginLoggingTo(observers, redirectStandardIO=False)
    connections = GroupConnections(reactor, layout.slot_range)
    listen = partial(SharedPort, reactor, layout.http)
    group = GroupProcess(connections, listen, layout.unnamed)
    try:
        service = build(layout.configuration, group)
    except (KVSError, OSError) as error:
        raise SystemExit(f"kvs: {one_line(error)}") from None
    service.startService()
    _adopt_sockets(reactor, connections)
    _install_signal_handlers(service, reactor)
    reactor.addSystemEventTrigger("before", "shutdown", service.stopService)
    reactor.run(installSignalHandlers=False)
    # Ignore SIGHUP from now on: Python removes its handlers before the process ends.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)


def _follow_launcher(pipe: IO[bytes], log: LogQueue) -> None:
    """
    Read the launcher's counts of dropped log lines.  Exit this process when the
    launcher closes the pipe.
    """
    try:
        for line in pipe:
            log.note_launcher(int(line))
    finally:
        os._exit(1)


def _install_signal_handlers(service: KVSService, reactor: Any) -> None:
    """
    Install the handlers for stopping and for reloading files.

    Before this call, SIGTERM and ``HURRY`` kill the process at once.  That is safe,
    because it has not answered a request yet.
    """

    def stop() -> None:
        with suppress(ReactorNotRunning):
            reactor.stop()
            LoopingCall(os.write, sys.stderr.fileno(), b"\n").start(HEARTBEAT_S)

    def hurry() -> None:
        service.end_waits()
        stop()

    actions = {signal.SIGTERM: stop, HURRY: hurry, signal.SIGHUP: service.read_again}
    for number in actions:
        signal.signal(
            number, lambda n, _: reactor.callFromThread(actions[signal.Signals(n)])
        )
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])
