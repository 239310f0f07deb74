"""What a process of a group has that a node without groups has not (G2, G3)."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Callable
from typing import Any, NamedTuple

from twisted.application.service import IService, Service
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IReadDescriptor
from twisted.internet.protocol import Factory
from twisted.python.failure import Failure
from zope.interface import implementer

from .layout import PortRange
from .links import Link, Links

LINK_FD = 3
"""The link to group ``n`` has this file descriptor plus ``n``."""
HURRY = signal.SIGUSR2
"""Stops a child without a drain.  Two equal signals could arrive as one."""


class GroupProcess(NamedTuple):
    """What ``node_service`` needs for the node of one group."""

    links: Links
    listen: Callable[[Factory], IService]
    """Returns the service that listens on the public port."""


class SharedPort(Service):
    """Listens on the public port, together with the siblings."""

    def __init__(self, reactor: Any, http: PortRange, site: Factory) -> None:
        self._reactor, self._http, self._site = reactor, http, site
        self._port: Any = None

    def privilegedStartService(self) -> None:
        """:raises BadConfiguration: if the port cannot be opened."""
        with self._http.listen(self._http.ports[0], shared=True) as listening:
            listening.setblocking(False)
            self._port = self._reactor.adoptStreamPort(
                listening.fileno(), listening.family, self._site
            )

    def stopService(self) -> Deferred[None]:
        super().stopService()
        return maybeDeferred(self._port.stopListening)


class _LinkFactory(Factory):
    noisy = False

    def __init__(self, link: Link) -> None:
        self._link = link

    def buildProtocol(self, addr: object) -> Link:
        return self._link


def connect_links(reactor: Any, links: Links) -> None:
    """Take over the sockets that the launcher has given to this process."""
    for group, link in links.siblings.items():
        with socket.socket(fileno=LINK_FD + group) as end:
            end.setblocking(False)
            reactor.adoptStreamConnection(end.fileno(), end.family, _LinkFactory(link))


@implementer(IReadDescriptor)
class LauncherPipe:
    """Ends this process at once when its standard input closes."""

    def fileno(self) -> int:
        return 0

    def doRead(self) -> None:
        os._exit(1)

    def connectionLost(self, reason: Failure) -> None:
        os._exit(1)

    def logPrefix(self) -> str:
        return "launcher"
