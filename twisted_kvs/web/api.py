"""The answers that HTTP operations return: complete, as a stream, or an error."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import NamedTuple, Protocol

from twisted_kvs.core.errors import (
    SIDE_HEADER,
    FallbackSide,
    KVSError,
    MethodNotAllowed,
    Unauthorized,
)
from twisted_kvs.core.values import JSON

RETRY_AFTER_S = 1
"""How long a client should wait after a 503, in whole seconds."""
UNAVAILABLE = 503
NO_FIELDS: Mapping[str, object] = {}


class Answer(NamedTuple):
    """A complete HTTP response."""

    status: int
    body: bytes
    headers: tuple[tuple[str, str], ...] = ()
    """Further headers: ``KVS-*``, ``ETag``, ``Allow``, ``Retry-After``,
    ``WWW-Authenticate``, and for browsers the headers in ``INERT``."""
    content_type: str = JSON


def error_answer(
    error: KVSError, *, detailed: bool = False, more: Mapping[str, object] = NO_FIELDS
) -> Answer:
    """
    Return the answer for an error.

    :param detailed: whether to add the error's code, as paths under ``/v1/`` do.
    :param more: fields to add.
    """
    fields: dict[str, object] = {"result": "error", "msg": str(error)}
    if detailed:
        fields["code"] = error.code
        if error.at is not None:
            fields["at"] = error.at
    fields.update(more)
    # Send the code as a header, too: bodies under /kv-store/ have no code, and several
    # errors share a status.
    headers = [("KVS-Error", error.code)]
    if isinstance(error, Unauthorized):
        headers.append(("WWW-Authenticate", "Bearer"))
    if error.status == UNAVAILABLE:
        headers.append(("Retry-After", str(RETRY_AFTER_S)))
    if isinstance(error, FallbackSide):
        headers.append((SIDE_HEADER, str(error.rank)))
    if isinstance(error, MethodNotAllowed):
        headers.append(("Allow", error.allow))
    # Send ASCII with escapes: UTF-8 cannot encode lone surrogates.
    body = f"{json.dumps(fields)}\n".encode("ascii")
    return Answer(error.status, body, tuple(headers))


class Chunks(Protocol):
    """The body of a streamed answer, produced as fast as its client reads."""

    async def next(self) -> bytes | None:
        """
        Wait for the next piece of a streamed HTTP body; return None at its end.

        The port asks for a piece when the client has read the previous piece, never for
        two at once.  A client receives a piece completely, or its connection breaks.
        Keep pieces near 64 KiB: each waits in memory until its client has read it.

        If this raises, the client gets an incomplete answer.
        """

    def close(self) -> None:
        """
        Release everything; the port calls this once, however the stream has ended.

        Before this, the port cancels a ``next`` that is still waiting.
        """


class Stream(NamedTuple):
    """
    An answer of any length, such as the change feed; it may stay open for days.

    When it starts, the port drops the body of the request.
    """

    pieces: Chunks
    content_type: str
    headers: tuple[tuple[str, str], ...] = ()
    status: int = 200
