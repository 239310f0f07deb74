"""The answers that HTTP operations return: complete, or as a stream."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from twisted_kvs.core.values import JSON


class Answer(NamedTuple):
    """A complete HTTP response."""

    status: int
    body: bytes
    headers: tuple[tuple[str, str], ...] = ()
    """Further headers: ``KVS-*``, ``ETag``, ``Allow``, ``Retry-After``,
    ``WWW-Authenticate``, and for browsers those of ``INERT``."""
    content_type: str = JSON


class Chunks(Protocol):
    """The body of a streamed answer, produced as fast as its client reads."""

    async def next(self) -> bytes | None:
        """
        Wait for the next piece of a streamed HTTP body; return None at its end.

        The port asks for a piece when the client has taken the last one, never for two
        at once.  A client receives a piece completely, or its connection breaks.  Keep
        pieces near 64 KiB: each waits in memory until its client has read it.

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
