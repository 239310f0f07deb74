"""A line in the log for each request of a client, if the operator wants that."""

from __future__ import annotations

from twisted.logger import Logger

from twisted_kvs.metrics import Kind

from .request import HttpRequest

_UNLOGGED_KINDS = frozenset({Kind.PEER, Kind.HEALTH, Kind.METRICS})
"""Kinds of request that are not logged, because programs send them all the time."""
_ANONYMOUS = "{asker} {method} {path}: {status} in {ms} ms"
_NAMED = "{asker} ({token}) {method} {path}: {status} in {ms} ms"
_log = Logger()


def log_request(request: HttpRequest, status: int, seconds: float | None) -> None:
    """Log a request that was answered, and how long that took."""
    route, token, client = request.route, request.token, request.connection
    if route is None or client is None or route.kind in _UNLOGGED_KINDS:
        return
    _log.info(
        _ANONYMOUS if token is None else _NAMED,
        asker=client.asker(),
        token=None if token is None else token.name,
        method=request.method.decode("latin-1"),
        # Leave out the query, which may contain a causal payload.
        path=request.path.decode("latin-1"),
        status=status,
        ms=round((seconds or 0.0) * 1000, 1),
    )
