"""Messages that carry the requests of clients to another node, and back (R13)."""

from __future__ import annotations

from typing import Annotated

import msgspec

from twisted_kvs.core.databases import STORED_KEY_MAX
from twisted_kvs.core.wire import Natural, PeerMessage, WireVector

from .requests import NO_OPTIONS, Operation, RequestOptions, Write
from .results import Result

GETS_MAX = 100
"""Limit for the GETs that one ``ForwardGets`` message carries."""
GETS_BYTES_MAX = 256 * 1024
"""Limit for the bytes of all values in one answer to batched GETs; a larger value is
sent alone."""
GET_ACTORS_MAX = 64
"""A forwarded GET is batched with others only if the version vector of its causal
payload has at most this many entries."""
_WITHOUT_KEY = frozenset(
    {Operation.KEYS, Operation.WATCH, Operation.QUERY, Operation.STEPS}
)


class Forward(PeerMessage, frozen=True, kw_only=True, tag="Forward"):
    """
    A client's request that a node forwards.  The receiver answers or refuses it (R13).
    """

    operation: Operation
    writes: tuple[Write, ...]
    """The keys of the forwarded client request, with the values to write.  For GET and
    VERSIONS: the key without a value.  Empty for KEYS."""
    vector: WireVector
    """The version vector of the client's causal payload, which the forwarding node has
    verified."""
    lamport: Natural
    upto: WireVector
    """A version vector of the versions that the forwarding node has of these keys: a
    forwarded write replaces them, too."""
    budget_ms: Natural
    """Time limit for this forwarding attempt, in milliseconds."""
    options: RequestOptions = NO_OPTIONS

    def __post_init__(self) -> None:
        if not self.writes and self.operation not in _WITHOUT_KEY:
            raise ValueError("the request names no key")


class Get(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One client's GET in a batch of forwarded GETs."""

    key: Annotated[str, msgspec.Meta(min_length=1, max_length=STORED_KEY_MAX)]
    vector: WireVector
    """The version vector of the client's causal payload, which the forwarding node has
    verified."""
    lamport: Natural
    unless: tuple[str, ...] = ()
    """The ETags in the client's ``If-None-Match``: if the key's current ETag is among
    them, the answer to this GET needs no value."""
    bare: bool = False
    """Whether the client wants the raw value in its own media type, not wrapped in
    JSON."""


class ForwardGets(PeerMessage, frozen=True, tag="ForwardGets"):
    """
    Forwards a batch of GETs to a replica, which answers those that it can answer
    without waiting.
    """

    gets: Annotated[list[Get], msgspec.Meta(min_length=1, max_length=GETS_MAX)]


class Forwarded(PeerMessage, frozen=True, tag="Forwarded"):
    """Answers Forward with one result, and ForwardGets with one for each GET."""

    lamport: Natural
    results: list[Result | None]
    """One result for each forwarded request.  None: the replica could not answer that
    GET of a batch at once, so forward it again alone."""
