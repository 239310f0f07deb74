"""Listens on a node's port, for HTTP and for HTTPS."""

from __future__ import annotations

from functools import partial

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory

from twisted_kvs.limits.connection_limit import Activity
from twisted_kvs.peers.tls import TlsServer

from .connection import Connection
from .connections import Connections

_PLAIN = "plain HTTP, but this port requires TLS; use https"


class Site(Connections, Factory):
    """The factory of a node's HTTP port, with TLS if configured."""

    # The node's start line says more than Twisted's line about a factory.
    noisy = False

    def _is_working(self) -> bool:
        return self.state.clients.requests.used > 0 and any(
            isinstance(one, Connection) and one.stage is Activity.ANSWERING
            for one in self._open
        )

    def buildProtocol(self, addr: IAddress | None) -> Connection | TlsServer:
        connection, certificates = Connection(self), self.certificates
        if certificates is None:
            return connection
        refuse = partial(connection.refuse_misled, _PLAIN)
        required = certificates.files.required
        return TlsServer(
            connection, certificates.server, refuse=refuse if required else None
        )
