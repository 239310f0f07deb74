"""Listens on a node's port, for HTTP and for HTTPS."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property, partial

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory

from twisted_kvs.limits.connection_limit import Activity
from twisted_kvs.peers.sockets.tls import TlsServer
from twisted_kvs.runtime.turn_budget import TurnBudget

from .connection import Connection
from .connections import Connections

_PLAIN = "plain HTTP, but this port requires TLS; use https"


class HttpPort(Connections, Factory):
    """The factory of a node's HTTP port, with TLS if configured."""

    # Suppress Twisted's log line about a factory; the node's start line says more.
    noisy = False

    @cached_property
    def _handshakes(self) -> TurnBudget:
        """
        The time per turn for TLS handshakes.  They have their own budget, so that
        commands do not queue behind them.
        """
        return TurnBudget(self.reactor)

    def _defer(self, handshake: Callable[[], None]) -> bool:
        if must_wait := not self._handshakes.has_time():
            self._handshakes.enqueue(handshake)
        return must_wait

    def is_working(self) -> bool:
        """Whether a client has sent a whole request, and waits for its answer."""
        in_flight = self.state.clients.requests.used + self.state.shops.requests.used
        return in_flight > 0 and any(
            isinstance(connection, Connection)
            and connection.activity is Activity.ANSWERING
            for connection in self.open_connections
        )

    def buildProtocol(self, addr: IAddress | None) -> Connection | TlsServer:
        connection, certificates = Connection(self), self.certificates
        if certificates is None:
            return connection
        required = certificates.files.required
        refuse = partial(connection.refuse_tls_mismatch, _PLAIN) if required else None
        return TlsServer(
            connection,
            certificates.server,
            refuse=refuse,
            defer=self._defer,
            for_shops=certificates.server_for_shops,
        )
