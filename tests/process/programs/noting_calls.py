"""``twistd`` that logs the node's calls of Klein, treq and Twisted's HTTP client."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from klein import Klein
from klein.resource import KleinResource
from treq.client import HTTPClient
from twisted.logger import Logger
from twisted.scripts.twistd import run
from twisted.web import client

log = Logger("noting_calls")


def note_calls(owner: type, name: str, describe: Callable[..., str]) -> None:
    """Log each call of a method, with what ``describe`` makes of its arguments."""
    method = getattr(owner, name)

    def noting(self: object, *args: Any, **kwargs: Any) -> Any:
        log.info("{call}", call=f"{owner.__name__}.{name}({describe(*args)})")
        return method(self, *args, **kwargs)

    setattr(owner, name, noting)


def line_of(request: Any) -> str:
    """Return the method and the path of a request."""
    return f"{request.method.decode()} {request.path.decode()}"


protocol = vars(client)["HTTP11ClientProtocol"]  # Not in the module's __all__.
note_calls(Klein, "execute_endpoint", lambda _, request: line_of(request))
note_calls(KleinResource, "render", line_of)
note_calls(HTTPClient, "request", lambda method, url: f"{method} {url}")
note_calls(client.Agent, "request", lambda _, uri, *rest: uri.decode())
note_calls(protocol, "request", lambda request: request.uri.decode())
note_calls(client.Response, "deliverBody", lambda _: "")
run()
