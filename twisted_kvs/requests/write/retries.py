"""
Recognizes a request that this node has seen before, so that it gets the same result.

Say that a proxy forwards ``SET lock me NX``, which fails, and the network delivers the
message a second time after the lock was released.  If this node ran the duplicate, the
client would hold a lock that it was refused.  So this node knows the ids of executed
requests, and also remembers the outcomes of forwarded requests that wrote nothing.

``WriteExecutor`` calls ``earlier_outcome`` before it executes a request with an id, and
``remember`` if the request has written nothing.  ``test_commands`` in
``requests/write/test_copies.py`` plays such a case with ``SET k copy XX``.

Rule: R22, repeated requests.
"""

from __future__ import annotations

import hashlib
from typing import TypeAlias

import msgspec
from attrs import define

from twisted_kvs.core.errors import IdempotencyMismatch, KVSError
from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.core.messages.requests import Executed
from twisted_kvs.core.replica.records.executed import is_forwarding_id
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.routing.repeats import find_execution

UNWRITTEN_BYTES_MAX = 2**20
_OUTCOME_BYTES, _REPLY_BYTES = 500, 50
"""The estimated memory of the cached outcome of a request that wrote nothing, and the
overhead of each of its replies."""
NO_DIGEST = b""
"""The digest of a request whose id no client has chosen; such an id is never reused."""


class Unchanged(msgspec.Struct, frozen=True):
    """The outcome of a request that has succeeded, and has nothing to write."""

    replies: list[bytes]
    """The replies of its Redis commands, or the answer to a question about room."""


Unwritten: TypeAlias = Executed | KVSError | Unchanged
"""Why a write request writes nothing now: it was executed before, it is rejected, or it
changes nothing."""


@define(eq=False, repr=False, slots=False)
class Retries:
    """Finds the outcome of an earlier try of a write request."""

    _replica: Replica

    def __attrs_post_init__(self) -> None:
        self._unwritten: LruCache[str, KVSError | Unchanged] = LruCache(
            UNWRITTEN_BYTES_MAX, size=_size
        )
        """The outcomes of forwarded requests that wrote nothing, by id.  A duplicate of
        such a request must not write: the client may have got the first answer."""

    def find(self, request: KeyRequest) -> Executed | None:
        """Return an earlier execution of the same request, if this node knows of it."""
        request_id, executed = request.options.id, self._replica.executed
        return find_execution(executed, request_id) if request_id else None

    def earlier_outcome(self, request: KeyRequest, digest: bytes) -> Unwritten | None:
        """Return the outcome that an earlier try decides; None for a new request."""
        if (earlier := self.find(request)) is None:
            options = request.options
            return self._unwritten.get(options.id) if _has_own_id(request) else None
        if earlier.digest == digest:
            return earlier
        text = "this Idempotency-Key belongs to another request; use a new one"
        return IdempotencyMismatch(text)

    def remember(self, request: KeyRequest, outcome: Unwritten) -> None:
        """
        Cache the outcome of a forwarded request that wrote nothing, if a duplicate of
        the request could get a different outcome.
        """
        if isinstance(outcome, Executed) or not _has_own_id(request):
            return
        if isinstance(outcome, KVSError) or request.options.steps:
            self._unwritten.put(request.options.id, outcome)

    def forget(self, request_id: str) -> None:
        """Let a request that has written nothing run anew, despite its id."""
        self._unwritten.pop(request_id)

    def rolled_back(self) -> None:
        """Drop the cached outcomes: they may rest on writes that were rolled back."""
        self._unwritten.clear()


def _has_own_id(request: KeyRequest) -> bool:
    """Whether a forwarding node has made an id for this request alone."""
    return request.is_forwarded and is_forwarding_id(request.options.id)


def _size(_: str, outcome: KVSError | Unchanged) -> int:
    replies = outcome.replies if isinstance(outcome, Unchanged) else []
    return _OUTCOME_BYTES + sum([_REPLY_BYTES + len(reply) for reply in replies])


def digest_of(request: KeyRequest) -> bytes:
    """
    Hash what a request writes, to detect an idempotency key that is reused for another
    request; ``NO_DIGEST`` for an id that a forwarding node has made.
    """
    if is_forwarding_id(request.options.id):
        return NO_DIGEST
    # Hash only the commands: a step's access token and limits may differ in a retry.
    commands = [step.commands for step in request.options.steps]
    packed = msgspec.msgpack.encode((request.operation, request.wire_writes, *commands))
    return hashlib.blake2b(packed, digest_size=16).digest()
