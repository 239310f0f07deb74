"""
Lets pages of other web sites use a node from a browser (CORS).

Clients send their access token in a header, never in a cookie.  So no answer allows
credentials, and ``*`` stands for all names of headers but ``Authorization``.  Answers
need no ``Vary``, because no cache keeps them.
"""

from __future__ import annotations

from collections.abc import Iterable

from twisted_kvs.metrics import Kind
from twisted_kvs.web.api import Answer
from twisted_kvs.web.messages.bodies import to_json

from .request import HttpRequest, Match, Right, Route

PREFLIGHT_S = 600
"""How long a browser may remember the answer to a preflight."""
_LINES = "Access-Control-Allow-Origin: %s\r\nAccess-Control-Expose-Headers: *\r\n"
_ALLOWED = Answer(
    200,
    to_json({"result": "success"}),
    (
        ("Access-Control-Allow-Methods", "GET, HEAD, PUT, POST, DELETE"),
        ("Access-Control-Allow-Headers", "*, Authorization"),
        ("Access-Control-Max-Age", str(PREFLIGHT_S)),
    ),
)
# Require no right: browsers send no access token with a preflight.
_PREFLIGHT = Route(lambda request: _ALLOWED, Kind.OTHER, Right.NONE)


class Origins:
    """The origins whose pages may use a node."""

    def __init__(self, allowed: Iterable[str]) -> None:
        """:param allowed: ``*`` allows all."""
        self._lines = {origin.encode(): _LINES % origin for origin in allowed}

    def lines(self, request: HttpRequest) -> str:
        """
        Return the CORS header lines for a request; empty unless its origin is allowed.
        """
        origin = request.headers.get(b"origin")
        if origin is None:
            return ""
        return self._lines.get(origin) or self._lines.get(b"*", "")

    def answer_preflights(self, match: Match) -> Match:
        """Wrap the router ``match`` so that it also answers CORS preflight requests."""

        def find(request: HttpRequest) -> Route:
            is_preflight = b"access-control-request-method" in request.headers
            if is_preflight and request.method == b"OPTIONS" and self.lines(request):
                return _PREFLIGHT
            return match(request)

        return find
