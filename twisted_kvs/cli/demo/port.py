"""
The web server of ``kvs demo``: its page, the user's orders, and a proxy to the nodes.

A browser lets the page send requests only to the port that it came from.  So this
server forwards requests for ``/nodes/N/PATH`` to node N.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from io import BytesIO
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, wrapClientTLS
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.protocol import Protocol as Receiver
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from twisted.web.client import URI, Agent, FileBodyProducer, ResponseDone
from twisted.web.iweb import IAgentEndpointFactory, IResponse
from twisted.web.resource import IResource, Resource
from twisted.web.server import NOT_DONE_YET, Request, Site
from zope.interface import implementer

from twisted_kvs.core.errors import BadRequest, Forbidden
from twisted_kvs.web.messages.bodies import to_json
from twisted_kvs.web.port.foreign_pages import ForeignPages
from twisted_kvs.web.web_ui import CONTENT_TYPE, build_web_ui

CONNECT_S = 1.0
ANSWER_S = 60.0
"""How long the proxy waits for a node's response to begin.  A bulk load is answered
only after its last write."""
ORDER_BYTES_MAX = 1000
_NODE_PATH = re.compile(rb"/nodes/([0-9]{1,3})(/.*)")
_HOP_BY_HOP_HEADERS = (
    "connection",
    "content-length",
    "expect",
    "keep-alive",
    "te",
    "transfer-encoding",
    "upgrade",
)
"""The headers that the proxy does not forward."""


class Orders(Protocol):
    """The interface by which the demo's web server controls the ``Demo`` cluster."""

    @property
    def state(self) -> dict[str, list[int]]:
        """The numbers of the demo nodes that are partitioned off, and that run."""

    def order(self, text: str) -> Deferred[str]:
        """Carry out a user's order, such as ``kill 1``; fails with ``BadRequest``."""


def make_site(
    nodes: Sequence[str], orders: Orders, *, reactor: Any, ca: str | None
) -> Site:
    """
    Return the demo's web site: its page, ``/order``, and the proxy ``/nodes``.

    :param nodes: the address of each node, by its number.
    :param ca: the CA file for the nodes' certificates, if they use TLS.
    """
    root = Resource()
    root.putChild(b"", _PageResource(tuple(nodes)))
    root.putChild(b"order", _OrderResource(orders))
    root.putChild(b"nodes", _NodesResource(nodes, reactor, ca))
    return _LocalSite(root, reactor=reactor)


class _LocalSite(Site):
    """A web site that refuses the pages of other sites, as a node does."""

    def getResourceFor(self, request: Request) -> IResource:
        host, origin = request.getHeader(b"host"), request.getHeader(b"origin")
        try:
            ForeignPages().check(host or b"", origin, is_proven=False)
        except Forbidden:
            return _WrongHostResource()
        resource: IResource = super().getResourceFor(request)
        return resource


class _WrongHostResource(Resource):
    isLeaf = True

    def render(self, request: Request) -> int:
        error = "open this page as http://127.0.0.1 or http://localhost"
        return _answer(request, 403, {"result": "error", "msg": error})


class _PageResource(Resource):
    def __init__(self, nodes: tuple[str, ...]) -> None:
        super().__init__()
        self._page = build_web_ui(nodes)

    def render_GET(self, request: Request) -> bytes:
        for name, value in (("Content-Type", CONTENT_TYPE), *self._page.headers):
            request.setHeader(name, value)
        return self._page.body


class _OrderResource(Resource):
    """``/order``: GET returns the demo's state, and PUT runs an order such as kill."""

    def __init__(self, orders: Orders) -> None:
        super().__init__()
        self._orders = orders

    def render_GET(self, request: Request) -> int:
        return _answer(request, 200, self._orders.state)

    def render_PUT(self, request: Request) -> int:
        def refused(failure: Failure) -> None:
            failure.trap(BadRequest)
            _answer(request, 400, {"result": "error", "msg": str(failure.value)})

        assert request.content is not None
        text = request.content.read(ORDER_BYTES_MAX).decode("utf-8", "replace")
        self._orders.order(text).addCallback(
            lambda done: _answer(request, 200, {"result": "success", "msg": done})
        ).addErrback(refused)
        return NOT_DONE_YET


class _NodesResource(Resource):
    """The demo's reverse proxy: forwards ``/nodes/N/PATH`` to node N."""

    isLeaf = True

    def __init__(self, nodes: Sequence[str], reactor: Any, ca: str | None) -> None:
        super().__init__()
        scheme = "https" if ca else "http"
        self._urls = [f"{scheme}://{node}".encode() for node in nodes]
        self._reactor = reactor
        self._agent = Agent.usingEndpointFactory(reactor, _Endpoints(reactor, ca))

    def render(self, request: Request) -> int:
        """Forward a request to its node; the path keeps its percent-encoding."""
        match = _NODE_PATH.fullmatch(request.uri)
        if match is None or int(match[1]) >= len(self._urls):
            error = "there is no such node; expected /nodes/N/PATH"
            return _answer(request, 404, {"result": "error", "msg": error})
        assert request.content is not None
        headers = request.requestHeaders.copy()
        for name in _HOP_BY_HOP_HEADERS:
            headers.removeHeader(name)
        pending = self._agent.request(
            request.method,
            self._urls[int(match[1])] + match[2],
            headers,
            # Copy the body: the node may answer early, and then the original is closed.
            FileBodyProducer(BytesIO(request.content.read())),
        ).addTimeout(ANSWER_S, self._reactor)
        _Answer(request).follow(pending)
        return NOT_DONE_YET


class _Answer(Receiver):
    """Streams a node's response to the browser, with backpressure."""

    def __init__(self, request: Request) -> None:
        self._request = request

    def follow(self, pending: Deferred[IResponse]) -> None:
        """Wait for the node's response; cancel the request if the browser leaves."""
        self._request.notifyFinish().addErrback(lambda _: pending.cancel())
        pending.addCallbacks(self._begin, self._fail)

    def _begin(self, response: IResponse) -> None:
        self._request.setResponseCode(response.code, response.phrase)
        self._request.responseHeaders = response.headers
        response.deliverBody(self)

    def _fail(self, _: Failure) -> None:
        error = {"result": "error", "msg": "this node does not answer"}
        _answer(self._request, 502, error)

    def connectionMade(self) -> None:
        self._request.registerProducer(self.transport, True)

    def dataReceived(self, data: bytes) -> None:
        self._request.write(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if _has_left(self._request):
            return
        self._request.unregisterProducer()
        if reason.check(ResponseDone):
            self._request.finish()
        else:
            # Close without a proper end, so the browser knows that a part is missing.
            self._request.loseConnection()


@implementer(IAgentEndpointFactory)
class _Endpoints:
    """
    Makes direct TCP or TLS endpoints for the demo's proxy to the nodes.

    Twisted's default endpoint would wait for other addresses of a host name.
    """

    def __init__(self, reactor: Any, ca: str | None) -> None:
        self._reactor = reactor
        self._ca = ca

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        host = uri.host.decode()
        endpoint = TCP4ClientEndpoint(self._reactor, host, uri.port, timeout=CONNECT_S)
        if self._ca is None:
            return endpoint
        # Imported here because only nodes with TLS need it.
        from twisted_kvs.client.connections.twisted_tls import tls_options

        return wrapClientTLS(tls_options(self._ca, host), endpoint)


def _has_left(request: Request) -> bool:
    """Whether the browser has closed the connection: then nothing can be answered."""
    return request.channel is None


def _answer(request: Request, code: int, answer: object) -> int:
    if _has_left(request):
        return NOT_DONE_YET
    request.setResponseCode(code)
    request.setHeader("Content-Type", "application/json")
    request.write(to_json(answer))
    request.finish()
    return NOT_DONE_YET
