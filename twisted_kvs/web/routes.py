"""
The routes of a node: path, method, operation, kind of request and required right.

Those of clients are declared with Klein, above the methods of ``ClientApi``.  New paths
begin with ``/v1/``: below ``/kv-store/`` every other name is a key, and may have a
value already.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple, TypeAlias

from twisted_kvs.core.errors import BadRequest, KVSError, MethodNotAllowed, NotFound
from twisted_kvs.core.keys import RESERVED
from twisted_kvs.metrics import Kind
from twisted_kvs.peers.envelope import PEER_PREFIX

from .api import Answer
from .client_api import ClientApi
from .names import key_in_path, refuse_database
from .page import answer_page
from .parsing import KEYS, parse_path, parse_query
from .peer_api import PeerApi
from .port.request import HttpRequest, Operation, Right, Route

_Methods: TypeAlias = Mapping[bytes, Route]
_KEY = "<path:key>"


class Operators(NamedTuple):
    """The operations for operators and monitoring."""

    live: Operation
    ready: Operation
    metrics: Operation
    status: Operation
    activity: Operation
    console: Operation


class Routes:
    """A node's HTTP routing table: finds the endpoint for a method and path."""

    def __init__(
        self, clients: ClientApi, peers: PeerApi, operators: Operators
    ) -> None:
        tables: dict[str, dict[bytes, Route]] = {}
        for rule in ClientApi.app.url_map.iter_rules():
            route = getattr(ClientApi, rule.endpoint).bind(clients)
            # To GET, Klein adds HEAD.
            for method in (rule.methods or set()) - {"HEAD"}:
                tables.setdefault(rule.rule, {})[method.encode()] = route
        tables |= {
            "/v1/openapi.json": _get(self._describe, Kind.OTHER),
            "/ui": _get(answer_page, Kind.OTHER),
            "/health/live": _get(operators.live, Kind.HEALTH),
            "/health/ready": _get(operators.ready, Kind.HEALTH),
            "/metrics": _get(operators.metrics, Kind.METRICS),
            "/kvs/status": _get(operators.status, Kind.STATUS, Right.ADMIN),
            "/kvs/activity": _get(operators.activity, Kind.STATUS, Right.ADMIN),
            # The Redis port checks the rights that the command needs, and counts it.
            "/kvs/console": {
                b"POST": Route(operators.console, Kind.STATUS, Right.KNOWN)
            },
        }
        self._tables = tables
        self._paths = {p.encode(): tables[p] for p in tables if not p.endswith(_KEY)}
        self._by_key = {
            path.removesuffix(_KEY).encode(): methods
            for path, methods in tables.items()
            if path.endswith(_KEY)
        }
        self._reserved = {name: self._paths[KEYS + name.encode()] for name in RESERVED}
        self._peers = Route(peers.answer, Kind.PEER, Right.PEER)
        self._description: Answer | None = None

    def list_all(self) -> Iterator[tuple[str, str, Route]]:
        """
        Yield method, path and route of everything that is not for peers.

        ``{key}`` in a path stands for a key.
        """
        for path, methods in self._tables.items():
            for method, route in methods.items():
                yield method.decode(), path.replace(_KEY, "{key}"), route

    def _describe(self, request: HttpRequest) -> Answer:
        """Return this description of the API, in OpenAPI 3.1."""
        parse_query(request.query)
        if self._description is None:
            # Imported by the first request for it, so that nodes start faster.
            from .openapi import describe

            self._description = Answer(200, describe(self.list_all()))
        return self._description

    def match(self, request: HttpRequest) -> Route:
        """
        Return the route of a request, and set the request's key.

        :returns: for an invalid request, a route that raises the error.
        """
        path, method = request.path, request.method
        if method == b"HEAD":
            # The port leaves out the body.
            method = b"GET"
        prefix: bytes | None = KEYS
        if not path.startswith(KEYS):
            prefix = next(filter(path.startswith, self._by_key), None)
        if prefix is not None:
            methods = self._by_key[prefix]
            try:
                if prefix != KEYS:
                    request.key = key_in_path(path, prefix, request.query)
                else:
                    request.key = key = parse_path(path)
                    methods = self._reserved.get(key, methods)
                    if request.query:
                        refuse_database(request.query)
            except KVSError as error:
                return _refusal(error, methods.get(method))
        elif path.startswith(PEER_PREFIX.encode()):
            return self._peers
        elif path in self._paths:
            methods = self._paths[path]
        elif path == b"/" and method == b"GET" and _is_browser(request):
            return Route(_lead_to_page, Kind.OTHER, Right.NONE)
        else:
            text = (
                "no such path; a key is at /kv-store/KEY, the page for browsers at /ui"
            )
            return _refusal(NotFound(text))
        route = methods.get(method)
        if route is not None:
            return route
        # If a path has one method only, requests with others are still of its kind.
        like = next(iter(methods.values())) if len(methods) == 1 else None
        return _refusal(self._wrong_method(request.key, method, methods), like)

    def _wrong_method(self, key: str, method: bytes, methods: _Methods) -> KVSError:
        allow = ", ".join(map(bytes.decode, methods)).replace("GET", "GET, HEAD")
        if key in self._reserved and method in self._by_key[KEYS]:
            return BadRequest(
                f"{key} is a reserved name, not a key; it allows {allow} only"
            )
        return MethodNotAllowed(f"this path allows {allow} only", allow=allow)


def _is_browser(request: HttpRequest) -> bool:
    """Whether the client asks for HTML; for other clients ``/`` does not exist."""
    return b"text/html" in request.headers.get(b"accept", b"").lower()


def _lead_to_page(request: HttpRequest) -> Answer:
    return Answer(302, b"", (("Location", "/ui"), ("Vary", "Accept")))


def _get(
    operation: Operation, kind: Kind, right: Right = Right.NONE
) -> dict[bytes, Route]:
    return {b"GET": Route(operation, kind, right)}


def _refusal(error: KVSError, like: Route | None = None) -> Route:
    """
    Return a route that answers every request with ``error``.

    :param like: the route that the request would have taken.
    """

    def refuse(request: HttpRequest) -> Answer:
        raise error

    return Route(refuse, like.kind if like else Kind.OTHER, Right.KNOWN)
