"""Sends the requests of treq over a network in memory."""

from __future__ import annotations

from io import BytesIO
from typing import Any

from treq.client import HTTPClient
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.task import Cooperator
from twisted.web.client import URI, Agent, FileBodyProducer, HTTPConnectionPool
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgentEndpointFactory, IResponse
from zope.interface import implementer

from .memory import World


@implementer(IAgentEndpointFactory)
class MemoryRequests:
    """A treq client with persistent connections in memory."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._turns = Cooperator(scheduler=lambda turn: world.callLater(0, turn))
        self.pool = HTTPConnectionPool(world, persistent=True)
        agent = Agent.usingEndpointFactory(world, self, self.pool)
        self._treq = HTTPClient(agent)
        self.urls: list[str] = []

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        return TCP4ClientEndpoint(self._world, uri.host.decode(), uri.port)

    def request(
        self,
        method: str,
        url: str,
        *,
        data: bytes | None,
        headers: Headers,
        unbuffered: bool,
    ) -> Deferred[IResponse]:
        """Send a request with treq, but read its body on the clock of the test."""
        self.urls.append(url)
        body = None if data is None else FileBodyProducer(BytesIO(data), self._turns)
        asked: Deferred[Any] = self._treq.request(
            method, url, data=body, headers=headers, unbuffered=unbuffered
        )
        return asked
