"""
Relays HTTP requests to the process of the group that has their key (G4).

Invariants: a request is passed on at most once.  The process that answers it checks its
access token and its own limits again; the one that has the client counts it.

Rules: R43, pops; G4, relay.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_kvs.core.errors import KVSError, Unanswered
from twisted_kvs.core.settings import LARGE_BYTES, Settings
from twisted_kvs.web.api import Answer
from twisted_kvs.web.port.answering import refusal, respond
from twisted_kvs.web.port.connections import Connections
from twisted_kvs.web.port.request import HttpRequest, Right

from .connections import CALL_S, GroupConnections, Procedure


class Relayed(NamedTuple):
    """An HTTP request with its whole body, as sent to the process of another group."""

    method: bytes
    path: bytes
    query: bytes
    headers: Mapping[bytes, bytes]
    body: bytes

    @classmethod
    def of(cls, request: HttpRequest) -> Relayed:
        return cls(
            request.method, request.path, request.query, request.headers, request.body
        )

    def request(self) -> HttpRequest:
        """Return the request for the routes of this process."""
        method, path, query, headers, body = self
        return HttpRequest(method, path, query, headers, len(body), body)


HTTP: Procedure[Relayed, Answer] = Procedure("http", Relayed, Answer)
LONG_HTTP: Procedure[Relayed, Answer] = Procedure(
    "long http", Relayed, Answer, limit_s=CALL_S + Settings().long_read_s
)
"""The HTTP relay with a longer time limit, for large values."""
COMMANDS: Procedure[tuple[int, Relayed], tuple[Answer, bool]] = Procedure(
    "commands", tuple[int, Relayed], tuple[Answer, bool], limit_s=LONG_HTTP.limit_s
)
"""The HTTP relay for commands, with a ticket.  It also returns whether they have
popped, which ``SENT`` must then confirm."""
SENT: Procedure[tuple[int, bool], None] = Procedure("sent", tuple[int, bool], None)
"""Says whether the answer for a ticket was sent, to confirm or undo its pops (R43)."""


def relay(
    connections: GroupConnections,
    group: int,
    request: HttpRequest,
    procedure: Procedure[Relayed, Answer] = HTTP,
) -> Deferred[Answer]:
    """
    Relay an HTTP request to a group; fail with a ``KVSError`` if it cannot answer.
    """
    is_large = len(request.body) > LARGE_BYTES
    return connections.call(
        group, LONG_HTTP if is_large else procedure, Relayed.of(request)
    )


def relay_commands(
    connections: GroupConnections, group: int, request: HttpRequest
) -> Deferred[Answer]:
    """
    Relay an HTTP request with Redis commands to another group.

    If they pop, this process reports whether it has sent the response to the client.
    The group then confirms or undoes the pops (R43).
    """
    ticket = next(connections.tickets)

    def tell(sent: bool) -> None:
        connections.notify(group, SENT, (ticket, sent))

    def answered(result: tuple[Answer, bool]) -> Answer:
        answer, has_popped = result
        if has_popped:
            request.when_sent(tell)
        return answer

    def failed(failure: Failure) -> Failure:
        if failure.check(Unanswered):
            tell(False)
        return failure

    calling = connections.call(group, COMMANDS, (ticket, Relayed.of(request)))
    return calling.addCallbacks(answered, failed)


def serve_relayed(connections: GroupConnections, site: Connections) -> None:
    """Answer the HTTP requests that other groups relay, with this group's routes."""
    state = site.state
    unsent: dict[int, HttpRequest] = {}

    def answer(request: HttpRequest) -> Answer | Deferred[Answer]:
        request.route = route = site.match(request)
        try:
            if site.client_gate is not None:
                site.client_gate.check(request)
            if route.right is not Right.NONE:
                state.turn.check()
                state.clients.check(len(request.body))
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

    async def run(asked: tuple[int, Relayed]) -> tuple[Answer, bool]:
        ticket, relayed = asked
        unsent[ticket] = request = relayed.request()
        reply = answer(request)
        result = await reply if isinstance(reply, Deferred) else reply
        if ticket not in unsent:
            request.settle(False)  # The other process has stopped waiting.
        elif request.on_sent is None:
            del unsent[ticket]
        return result, ticket in unsent

    def settle(ticket: int, sent: bool) -> None:
        if request := unsent.pop(ticket, None):
            request.settle(sent)

    for procedure in HTTP, LONG_HTTP:
        connections.serve(procedure, lambda relayed: answer(relayed.request()))
    connections.serve(COMMANDS, run)
    connections.serve(SENT, lambda told: settle(*told))
