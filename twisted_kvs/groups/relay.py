"""
Relays HTTP requests to the process of the group that has their key.

Invariants: a request is passed on at most once.  The answering process checks the
access token and its own limits again.  The process with the client's connection counts
the request.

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


class RelayedRequest(NamedTuple):
    """An HTTP request with its whole body, as sent to the process of another group."""

    method: bytes
    path: bytes
    query: bytes
    headers: Mapping[bytes, bytes]
    body: bytes

    @classmethod
    def of(cls, request: HttpRequest) -> RelayedRequest:
        return cls(
            request.method, request.path, request.query, request.headers, request.body
        )

    def request(self) -> HttpRequest:
        """Return the request for the routes of this process."""
        method, path, query, headers, body = self
        return HttpRequest(method, path, query, headers, len(body), body)


HTTP: Procedure[RelayedRequest, Answer] = Procedure("http", RelayedRequest, Answer)
LONG_HTTP: Procedure[RelayedRequest, Answer] = Procedure(
    "long http", RelayedRequest, Answer, limit_s=CALL_S + Settings().long_read_s
)
"""The HTTP relay with a longer time limit, for large values."""
COMMANDS: Procedure[tuple[int, RelayedRequest], tuple[Answer, bool]] = Procedure(
    "commands",
    tuple[int, RelayedRequest],
    tuple[Answer, bool],
    limit_s=LONG_HTTP.limit_s,
)
"""The HTTP relay for Redis commands, with an id.  It also returns whether the commands
have popped elements; ``SENT`` must then follow."""
SENT: Procedure[tuple[int, bool], None] = Procedure("sent", tuple[int, bool], None)
"""
Tells the other group whether the answer with this id was sent to the client.  That
group then confirms the pops, or puts the elements back.
"""


def relay(
    connections: GroupConnections,
    group: int,
    request: HttpRequest,
    procedure: Procedure[RelayedRequest, Answer] = HTTP,
) -> Deferred[Answer]:
    """
    Relay an HTTP request to a group; fail with a ``KVSError`` if it cannot answer.
    """
    procedure = LONG_HTTP if len(request.body) > LARGE_BYTES else procedure
    return connections.call(group, procedure, RelayedRequest.of(request))


def relay_commands(
    connections: GroupConnections, group: int, request: HttpRequest
) -> Deferred[Answer]:
    """
    Relay an HTTP request with Redis commands to another group.

    If they pop, this process reports whether it has sent the response to the client.
    The group then confirms or undoes the pops.
    """
    relay_id = next(connections.relay_ids)

    def notify_sent(sent: bool) -> None:
        connections.notify(group, SENT, (relay_id, sent))

    def answered(result: tuple[Answer, bool]) -> Answer:
        answer, has_popped = result
        if has_popped:
            request.when_sent(notify_sent)
        return answer

    def failed(failure: Failure) -> Failure:
        if failure.check(Unanswered):
            notify_sent(False)
        return failure

    calling = connections.call(group, COMMANDS, (relay_id, RelayedRequest.of(request)))
    return calling.addCallbacks(answered, failed)


def serve_relayed(connections: GroupConnections, port: Connections) -> None:
    """Answer the HTTP requests that other groups relay, with this group's routes."""
    state = port.state
    unsent: dict[int, HttpRequest] = {}

    def answer(request: HttpRequest) -> Answer | Deferred[Answer]:
        request.route = route = port.match(request)
        try:
            if port.client_gate is not None:
                port.client_gate.check(request)
            if route.right is not Right.NONE:
                state.turn.check()
                state.clients.check(len(request.body))
                request.budget = state.clients
        except KVSError as error:
            return refusal(request, error)
        reply = respond(request)
        if not isinstance(reply, Deferred):
            return release(reply, request)
        request.enter()
        return reply.addCallback(release, request)

    def release(reply: object, request: HttpRequest) -> Answer:
        request.leave()
        assert isinstance(reply, Answer), "streams are not passed on"
        return reply

    async def run(argument: tuple[int, RelayedRequest]) -> tuple[Answer, bool]:
        relay_id, relayed = argument
        unsent[relay_id] = request = relayed.request()
        reply = answer(request)
        result = await reply if isinstance(reply, Deferred) else reply
        if relay_id not in unsent:
            request.settle(False)  # The other process has stopped waiting.
        elif request.on_sent is None:
            del unsent[relay_id]
        return result, relay_id in unsent

    def report_sent(relay_id: int, sent: bool) -> None:
        if request := unsent.pop(relay_id, None):
            request.settle(sent)

    for procedure in HTTP, LONG_HTTP:
        connections.serve(procedure, lambda relayed: answer(relayed.request()))
    connections.serve(COMMANDS, run)
    connections.serve(SENT, lambda argument: report_sent(*argument))
