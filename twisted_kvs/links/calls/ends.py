"""The interface of a link's two ends, and the table of all calls."""

from __future__ import annotations

from typing import Protocol

from twisted_kvs.core.errors import KVSError

from . import checks, mirrors, pieces, queues, reports
from .base import Answer, Call, answer_type
from .mirrors import Follow, Page

ROLES = "head office", "the shop"
"""The names of the two ends in messages."""
ANSWERS: dict[type, object] = {
    call: answer_type(call)
    for subject in (reports, mirrors, checks, queues, pieces)
    for call in subject.CALLS
}
"""The type of the answer to each call."""


class RequestTooLarge(KVSError):
    """A proxy on the line has refused a request for its size; smaller ones may pass."""

    code = "request_too_large"


class AnswerTooLong(KVSError):
    """An answer, or a burst of pages, exceeds ``Call.answer_bytes_max``."""

    code = "answer_too_long"


class Closed(KVSError):
    """The link has closed a feed itself."""

    code = "closed"


class Feed(Protocol):
    """The stream of ``Page`` messages that answers ``Follow``."""

    async def next(self, wait_s: float | None = None) -> Page | None:
        """Return the next changes, or None after ``wait_s``; raise if the feed ends."""

    def close(self) -> None:
        """Stop following; ``next`` then raises ``Closed``."""


class End(Protocol):
    """One end of a link.  Its methods fail only with a ``KVSError``."""

    async def ask(self, call: Call[Answer]) -> Answer:
        """Return the answer to any call but ``Follow``."""

    async def follow(self, call: Follow) -> Feed:
        """Open the change feed of a rule."""
