"""
Relays HTTP requests to the process of the group (shard) that has their key (G4).

Invariants: a request is passed on at most once.  The process that answers it checks its
access token and its own limits again; the one that has the client counts it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from twisted.internet.defer import Deferred

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.settings import LARGE_BYTES, Settings
from twisted_kvs.web.api import Answer
from twisted_kvs.web.port.answering import refusal, respond
from twisted_kvs.web.port.connections import Connections
from twisted_kvs.web.port.request import HttpRequest, Right

from .links import CALL_S, Links, Procedure


class Relayed(NamedTuple):
    """An HTTP request with its whole body, as sent to the process of another group."""

    method: bytes
    path: bytes
    query: bytes
    headers: Mapping[bytes, bytes]
    body: bytes


HTTP: Procedure[Relayed, Answer] = Procedure("http", Relayed, Answer)
LONG_HTTP: Procedure[Relayed, Answer] = Procedure(
    "long http", Relayed, Answer, limit_s=CALL_S + Settings().long_read_s
)
"""The HTTP relay with a longer time limit, for commands and for large values."""


def relay(
    links: Links,
    group: int,
    request: HttpRequest,
    procedure: Procedure[Relayed, Answer] = HTTP,
) -> Deferred[Answer]:
    """
    Relay an HTTP request to a group; fail with a ``KVSError`` if it cannot answer.
    """
    is_large = len(request.body) > LARGE_BYTES
    relayed = Relayed(
        request.method, request.path, request.query, request.headers, request.body
    )
    return links.call(group, LONG_HTTP if is_large else procedure, relayed)


def serve_relayed(links: Links, site: Connections) -> None:
    """Answer the HTTP requests that other groups relay, with this group's routes."""
    state = site.state

    def answer(relayed: Relayed) -> Answer | Deferred[Answer]:
        method, path, query, headers, body = relayed
        request = HttpRequest(method, path, query, headers, len(body), body)
        request.route = route = site.match(request)
        try:
            if site.client_gate is not None:
                site.client_gate.check(request)
            if route.right is not Right.NONE:
                state.turn.check()
                state.clients.check(len(body))
                request.budget = state.clients
        except KVSError as error:
            return refusal(request, error)
        reply = respond(request)
        if not isinstance(reply, Deferred):
            return leave(reply, request)
        request.enter()
        return reply.addCallback(leave, request)

    def leave(reply: object, request: HttpRequest) -> Answer:
        request.leave()
        assert isinstance(reply, Answer), "streams are not passed on"
        return reply

    links.serve(HTTP, answer)
    links.serve(LONG_HTTP, answer)
