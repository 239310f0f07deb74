"""Messages that carry the requests of clients to another node, and back (R13)."""

from __future__ import annotations

from typing import Annotated

import msgspec

from twisted_kvs.core.databases import STORED_KEY_MAX
from twisted_kvs.core.wire import Natural, PeerMessage, WireVector

from .requests import NO_OPTIONS, Operation, RequestOptions, Write
from .results import Result

GETS_MAX = 100
"""GETs in one message."""
GETS_BYTES_MAX = 256 * 1024
"""Bytes of all values in one answer; a larger value is sent alone."""
GET_ACTORS_MAX = 64
"""Actors in the vector of a GET that shares a message."""
_WITHOUT_KEY = frozenset(
    {Operation.KEYS, Operation.WATCH, Operation.QUERY, Operation.STEPS}
)


class Forward(PeerMessage, frozen=True, kw_only=True, tag="Forward"):
    """
    A client's request that a node forwards.  The receiver answers or refuses it (R13).
    """

    operation: Operation
    writes: tuple[Write, ...]
    """Of a GET or VERSIONS: the key, without a value.  KEYS has none."""
    vector: WireVector
    """P: the vector of the client's payload, which the forwarder has verified."""
    lamport: Natural
    upto: WireVector
    """Covers the versions that the forwarder has of these keys: a write replaces them,
    too."""
    budget_ms: Natural
    """Time limit of this try, milliseconds."""
    options: RequestOptions = NO_OPTIONS

    def __post_init__(self) -> None:
        if not self.writes and self.operation not in _WITHOUT_KEY:
            raise ValueError("the request names no key")


class Get(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A client's GET."""

    key: Annotated[str, msgspec.Meta(min_length=1, max_length=STORED_KEY_MAX)]
    vector: WireVector
    """P: the vector of the client's payload, which the forwarder has verified."""
    lamport: Natural
    unless: tuple[str, ...] = ()
    """As in ``RequestOptions``, like the next one."""
    bare: bool = False


class ForwardGets(PeerMessage, frozen=True, tag="ForwardGets"):
    """Forwards GETs.  The receiver answers those for which it need not wait."""

    gets: Annotated[list[Get], msgspec.Meta(min_length=1, max_length=GETS_MAX)]


class Forwarded(PeerMessage, frozen=True, tag="Forwarded"):
    """Answers Forward with one result, and ForwardGets with one for each GET."""

    lamport: Natural
    results: list[Result | None]
    """None: forward this GET alone."""
