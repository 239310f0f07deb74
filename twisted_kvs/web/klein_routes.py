"""
Lets Klein serve operations that take an ``HttpRequest`` and return an ``Answer``.

To find a route, Klein needs a tenth of the time of a GET.  So a node's port asks a
table that ``Routes`` makes from the routes of the Klein app.  The app's resource serves
them in any site of twisted.web, without limits and access tokens.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from types import MethodType
from typing import Any

from klein import Klein, Response
from twisted.internet.defer import Deferred
from twisted.web.iweb import IRequest
from werkzeug.routing import PathConverter

from twisted_kvs.core.errors import InternalError
from twisted_kvs.metrics import Kind

from .api import Stream, error_answer
from .names import database_of, key_in
from .port.answering import respond
from .port.request import HttpRequest, Reply, Right, Route


class _AnyPath(PathConverter):
    """The rest of a path, so that a key may contain any slashes."""

    regex = ".*"
    part_isolating = False


def make_app() -> Klein:
    """Return an app without routes that keeps the slashes in keys as they are."""
    app = Klein()
    # A key may contain any slashes.  Klein would merge them and redirect the client.
    app.url_map.merge_slashes = False
    app.url_map.converters["path"] = _AnyPath
    return app


def answers(kind: Kind, right: Right, **more: Any) -> Callable[[Any], Any]:
    """
    Decorate a method as the endpoint of Klein routes, with its kind and permission.

    :param more: further fields of the ``Route``.
    """

    def decorate(method: Callable[[Any, HttpRequest], Any]) -> Any:
        def bind(api: object) -> Route:
            return Route(MethodType(method, api), kind, right, **more)

        @wraps(method)
        def answer(
            api: object, request: IRequest, key: str | None = None
        ) -> Response | Deferred[Response]:
            route, body = bind(api), request.content.read()
            received = HttpRequest.of(
                request.method, request.uri, request.requestHeaders, len(body)
            )

            def operation(received: HttpRequest) -> Any:
                if key is not None:
                    received.key = key_in(database_of(received.query), key)
                return route.operation(received)

            received.body, received.route = body, route._replace(operation=operation)
            reply = respond(received)
            if not isinstance(reply, Deferred):
                return _for_klein(reply)
            # Klein cancels this Deferred if the client disconnects.  The operation must
            # finish anyway; a cancelled Deferred ignores its result.
            shielded: Deferred[Response] = Deferred()

            def deliver(response: Response) -> None:
                received.settle(not shielded.called)
                shielded.callback(response)

            reply.addCallback(_for_klein).addCallback(deliver)
            return shielded

        vars(answer)["bind"] = bind
        return answer

    return decorate


def _for_klein(reply: Reply) -> Response:
    if isinstance(reply, Stream):
        reply.pieces.close()
        reply = error_answer(InternalError("only a node's port can send streams"))
    headers: dict[str | bytes, str] = dict(reply.headers)
    headers["Content-Type"] = reply.content_type
    return Response(reply.status, headers, reply.body)
