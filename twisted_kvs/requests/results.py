"""
What a request about keys has found or changed.

Each protocol writes its own answers from that.  A GET has the ``Read`` of the replica.
What another node has answered is a ``ForwardAnswer``, which is HTTP already.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.forwards import ForwardAnswer
from twisted_kvs.core.outcomes import Read
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.requests import ANY_VALUE, Executed

from .bodies import Listing, Versions


class Looked(msgspec.Struct, frozen=True, gc=False):
    """A list of keys, or the versions of a key."""

    found: Listing | Versions
    """Without its causal payload."""
    payload: Payload
    fresh: bool
    """As in ``Read``."""


class Changed(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A request to write that was executed, now or before."""

    executed: Executed | None
    """None if there was nothing to write."""
    payload: Payload
    """Covers what was written."""
    stale: bool
    """Whether this node may lack writes, or cannot read a marker in the client's
    payload (R20)."""
    copies: int = 0
    """How many replicas are known to have the write on disk."""
    repeated: bool = False
    """Whether it was executed before."""


class Rejected(msgspec.Struct, frozen=True):
    """A request that any other replica would reject, too, for what is stored."""

    error: KVSError
    payload: Payload = EMPTY_PAYLOAD
    """Covers what is stored; with it and the ETag the client can go on from there."""
    etag: str = ""
    """Of the key whose condition has failed; empty if that has no value."""


class Dated(msgspec.Struct, frozen=True):
    """What was found for a client that limits its staleness (R25)."""

    found: Read | Looked | Rejected
    late_s: float
    """It has everything that was acknowledged longer ago than this."""
    late: bool
    """Whether that is longer than the client wants."""


ReadResult: TypeAlias = Read | Looked | Rejected | Dated | ForwardAnswer
Result: TypeAlias = ReadResult | Changed


def meets(etag: str, expects: tuple[str, ...]) -> bool:
    """
    Return whether a key meets a condition.

    :param etag: of the key; empty if it has no value.
    :param expects: as in ``Write``.
    """
    if expects == ANY_VALUE:
        return bool(etag)
    return etag in expects if etag else not expects
