"""
Connects a node's port to the Klein app.

Klein matches a request at the end of its headers, so that the port can check the access
token and the limits of the route before it reads the body.  Then the app's resource
renders the request.  Rendering would double the CPU time of a GET, so for the ``HOT``
kinds of requests Klein executes the matched endpoint directly.

Klein matches only the prefix of a path, without the key, so one cached match serves all
keys.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

from werkzeug import exceptions
from werkzeug.routing import Rule

from twisted_kvs.core.errors import BadRequest, KVSError, MethodNotAllowed, NotFound
from twisted_kvs.core.keys.validation import RESERVED
from twisted_kvs.metrics import Kind
from twisted_kvs.peers.envelope import PEER_PREFIX

from .api import Answer
from .app import answers, app
from .messages.names import key_in_path, refuse_database
from .messages.parsing import KEY_PATH, parse_path, parse_query
from .port.answering import refusal
from .port.request import HttpRequest, Right, Route
from .rendering import render

HOT = frozenset({Kind.GET, Kind.PUT, Kind.DELETE, Kind.BATCH, Kind.LINK, Kind.PEER})
_KEY_METHODS = b"GET", b"HEAD", b"PUT", b"DELETE"
_PEERS = PEER_PREFIX.encode()
_NO_PATH = "no such path; a key is at /kv-store/KEY, the page for browsers at /ui"


class Dispatcher:
    """Gives the port the route that Klein finds for a request."""

    app = app

    def __init__(self, *apis: Any) -> None:
        """:param apis: an instance of each other class that has endpoints."""
        self.endpoints = {
            name: _bind(api, name)
            for api in (*apis, self)
            for name, method in vars(type(api)).items()
            if isinstance(getattr(method, "route", None), Route)
        }
        self._urls = app.url_map.bind("")
        rules = app.url_map.iter_rules()
        self._key_prefixes = {_prefix_of(rule) for rule in rules if rule.arguments}
        self._find = lru_cache(maxsize=128)(self._ask_klein)
        self._description: Answer | None = None

    def match(self, request: HttpRequest) -> Route:
        """
        Return the route of a request, and set the request's key.

        :returns: for an invalid request, a route that answers with the error.
        """
        path, prefix = request.path, KEY_PATH
        try:
            if path.startswith(KEY_PATH):
                request.key = key = parse_path(path)
                if key in RESERVED:
                    prefix += key.encode()
                if request.query:
                    refuse_database(request.query)
            else:
                prefix = next(filter(path.startswith, self._key_prefixes), path)
                if prefix in self._key_prefixes and prefix != _PEERS:
                    request.key = key_in_path(path, prefix, request.query)
                elif path == b"/" and not _is_browser(request):
                    raise NotFound(_NO_PATH)
            return self._find(request.method, prefix)
        except KVSError as error:
            return _refusal(request, error, self._allowed(prefix).get(request.method))
        except exceptions.NotFound:
            return _refusal(request, NotFound(_NO_PATH))
        except exceptions.HTTPException:
            return self._refuse_unmatched(request, prefix)

    def _ask_klein(self, method: bytes, prefix: bytes) -> Route:
        """Match a request, or raise Werkzeug's ``HTTPException``."""
        path, verb = prefix.decode("latin-1"), method.decode("latin-1")
        rule, _ = self._urls.match(path, verb, return_rule=True)
        # Be stricter than Werkzeug, which would accept "get" and "//ui", and take a
        # reserved name for a key.
        if _prefix_of(rule) != prefix or (rule.methods and verb not in rule.methods):
            raise exceptions.MethodNotAllowed
        return self.endpoints[rule.endpoint]

    def _allowed(self, prefix: bytes) -> dict[bytes, Route]:
        """Return the routes of a path by their methods."""
        allowed = {}
        for method in *_KEY_METHODS, b"POST":
            with suppress(exceptions.HTTPException):
                allowed[method] = self._find(method, prefix)
        return allowed

    def _refuse_unmatched(self, request: HttpRequest, prefix: bytes) -> Route:
        allowed = self._allowed(prefix)
        if not allowed:
            return _refusal(request, NotFound(_NO_PATH))
        # If the path has only one endpoint, count the request under its kind.
        first, *others = set(allowed.values())
        intended, allow = None if others else first, b", ".join(allowed).decode()
        if request.key in RESERVED and request.method in _KEY_METHODS:
            text = (
                f"{request.key} is a reserved name, not a key; it allows {allow} only"
            )
            return _refusal(request, BadRequest(text), intended)
        text = f"this path allows {allow} only"
        return _refusal(request, MethodNotAllowed(text, allow=allow), intended)

    def list_all(self) -> Iterator[tuple[str, str, Route]]:
        """Yield method, path and route of the API; ``{key}`` stands for a key."""
        for name, route in self.endpoints.items():
            for rule in app.url_map.iter_rules(name):
                # Skip HEAD, which Klein adds to each GET.  The route for peers has no
                # methods, so it is skipped.
                for method in (rule.methods or set()) - {"HEAD"}:
                    if rule.rule != "/":
                        yield method, rule.rule.replace("<path:key>", "{key}"), route

    @app.route("/v1/openapi.json", methods=["GET"])
    @answers(Kind.OTHER, Right.NONE)
    def describe(self, request: HttpRequest) -> Answer:
        """Return this description of the API, in OpenAPI 3.1."""
        parse_query(request.query)
        if self._description is None:
            # Import only on the first request, so that nodes start faster.
            from .openapi import describe

            self._description = Answer(200, describe(self.list_all()))
        return self._description


def _bind(api: Any, name: str) -> Route:
    """Return the route of an endpoint, whose operation calls it through Klein."""
    route: Route = getattr(api, name).route
    if route.kind in HOT:
        return route._replace(operation=partial(api.app.execute_endpoint, name))
    return route._replace(operation=partial(render, api.app.resource()))


def _prefix_of(rule: Rule) -> bytes:
    return rule.rule.partition("<")[0].encode()


def _is_browser(request: HttpRequest) -> bool:
    """Whether the client asks for HTML; for other clients ``/`` does not exist."""
    accepted = request.headers.get(b"accept", b"").lower()
    return request.method in {b"GET", b"HEAD"} and b"text/html" in accepted


def _refusal(
    request: HttpRequest, error: KVSError, intended: Route | None = None
) -> Route:
    """
    Return a route that answers the request with ``error``.

    :param intended: the route that the request would have taken.
    """
    answer, kind = refusal(request, error), intended.kind if intended else Kind.OTHER
    return Route(lambda _: answer, kind, Right.KNOWN)
