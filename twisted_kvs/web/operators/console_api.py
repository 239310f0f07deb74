"""``POST /kvs/console``: runs one Redis command for the web UI."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Protocol

import msgspec
from twisted.internet.defer import Deferred

from twisted_kvs.core.errors import BadRequest, NotFound
from twisted_kvs.web.api import Answer
from twisted_kvs.web.client_api import body_fields
from twisted_kvs.web.messages.bodies import Success, to_json
from twisted_kvs.web.messages.commands import WORDS_MAX
from twisted_kvs.web.messages.names import Database
from twisted_kvs.web.port.request import HttpRequest

REPLY_BYTES_MAX = 256 * 1024
"""A longer reply is truncated: a browser would take seconds to show it."""


class RunCommand(Protocol):
    """Runs a command as a client of the Redis port, and returns the reply in RESP2."""

    def __call__(
        self, words: Sequence[bytes], *, db: int, password: bytes, host: str
    ) -> Deferred[bytes]: ...


class ConsoleCommand(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of ``POST /kvs/console``."""

    command: Annotated[list[bytes], msgspec.Meta(min_length=1, max_length=WORDS_MAX)]
    """The name and the arguments."""
    db: Database = 0


class ConsoleReply(Success, frozen=True, kw_only=True):
    """The answer of ``POST /kvs/console``, also if the reply is an error."""

    reply: bytes
    """The first 256 KiB of the reply, in RESP2."""
    length: int
    """The bytes of the whole reply."""


def answer_console(request: HttpRequest, run: RunCommand | None) -> Deferred[Answer]:
    """
    Run the command in a request; the request's access token is the password.

    :param run: None if the node has no Redis port.
    """
    if run is None:
        raise NotFound("this node has no Redis port; start it with KVS_REDIS_LISTEN")
    # Accept only JSON, which a form on a foreign web site cannot send.
    fields = body_fields(request, json_only=True)
    try:
        body = msgspec.json.decode(msgspec.json.encode(fields), type=ConsoleCommand)
    except msgspec.ValidationError as error:
        raise BadRequest(str(error)) from None
    return run(
        body.command,
        db=body.db,
        password=request.headers.get(b"authorization", b"").rpartition(b" ")[2],
        host=request.connection.asker() if request.connection else "127.0.0.1",
    ).addCallback(_answer)


def _answer(reply: bytes) -> Answer:
    body = ConsoleReply(reply=reply[:REPLY_BYTES_MAX], length=len(reply))
    return Answer(200, to_json(body))
