"""
What a request about keys has found or changed.

A result is the same whether this node has made it or another one: results travel
between nodes as they are (R13).  The node that has the client writes them in the
client's protocol.
"""

from __future__ import annotations

from typing import Literal, TypeAlias

import msgspec

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.errors import KVSError, error_of
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.versions import Version
from twisted_kvs.core.wire import Natural

from .requests import Executed, ExpiryPlace, Hidden

FateName: TypeAlias = Literal["shown", "hidden", "replaced", "unknown"]
EventName: TypeAlias = Literal["new", "set", "expire", "persist", "del", "expired"]


class _Result(
    msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag=True, gc=False
):
    payload: Payload
    """Covers what was read or written, and the client's payload."""
    fresh: bool = True
    """False if the node may lack writes that the client depends on (R14, R15, R20), or
    that are older than the client allows (R25)."""
    staleness_s: float | None = None
    """For a client that limits it: the result has everything that was acknowledged
    longer ago than this (R25)."""


class Read(_Result, frozen=True, kw_only=True, tag="Read"):
    """What one key shows."""

    version: Version | None
    etag: str
    """Identifies the siblings; empty if the key has no value."""
    siblings: Natural
    """The number of concurrent versions; seals do not count."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a key shows in a list or in the feed."""

    key: str
    value: bytes | None = None
    """As it is stored; None if the key has none, empty if it was not asked for."""
    expires: Natural = 0
    etag: str = ""
    ts: Natural = 0
    node: Natural = 0
    """The number of the node that has taken the write."""
    siblings: Natural = 0
    hidden: tuple[Hidden, ...] = ()
    """For ``WatchOptions.all``: the other versions, also if the key shows no value."""
    omitted: Natural = 0
    """How many of them are missing, because one message would not hold them."""


class Listed(_Result, frozen=True, kw_only=True, tag="Listed"):
    """A page of keys (R24)."""

    entries: list[Entry]
    folders: list[str]
    next: str | None
    """``Selection.after`` of the next page; None if this is the last one."""


class Sibling(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One of the concurrent versions of a key."""

    dot: Dot
    value: bytes | None
    """None if it is a deletion, or has expired."""
    expires: Natural
    ts: Natural
    node: Natural
    joined: bool = False
    """Whether it is part of ``Examined.merged``."""


class Examined(_Result, frozen=True, kw_only=True, tag="Examined"):
    """All versions of a key."""

    siblings: list[Sibling]
    """The winner first, or those that are joined.  Without an ETag none is shown."""
    etag: str
    fate: FateName | None = None
    """What has become of the write that the client has asked about."""
    held_by: list[Natural] = []
    """Numbers of the replicas that are known to have that write."""
    merged: Hidden | None = None
    """What the siblings show together, if they are joined (R32)."""


class KeyEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What has happened to a key (R36)."""

    key: str
    name: EventName


class Watched(
    _Result, frozen=True, kw_only=True, eq=False, gc=True, weakref=True, tag="Followed"
):
    """A page of the feed (R26); readers at the same place share one object."""

    reset: bool
    """Whether the reader must first discard its copy."""
    entries: list[Entry]
    checkpoint: str
    """Signed, like the ``since`` that the reader has sent."""
    live: bool
    """Whether the copy is now what the node shows; otherwise more follows at once."""
    events: list[KeyEvent] = []
    place: ExpiryPlace | None = None
    """``WatchOptions.events`` of the next page."""


class Replied(_Result, frozen=True, kw_only=True, tag="Replied"):
    """What steps have read (R30)."""

    replies: list[bytes]
    """The packed outcome of each step that has run; see ``commands/steps.py``."""


class Changed(_Result, frozen=True, kw_only=True, tag="Changed"):
    """A request to write that was executed, now or before."""

    executed: Executed | None
    """None if there was nothing to write."""
    copies: Natural = 0
    """How many replicas are known to have the write on disk."""
    repeated: bool = False
    """Whether it was executed before."""
    replies: list[bytes] = []
    """Of steps, as in ``Replied``."""


class Rejected(_Result, frozen=True, kw_only=True, tag="Rejected"):
    """A request that any other replica would reject, too, for what is stored."""

    code: str
    message: str
    at: Natural | None = None
    etag: str = ""
    """Of the key whose condition has failed; empty if that has no value."""

    @classmethod
    def of(
        cls, error: KVSError, payload: Payload = EMPTY_PAYLOAD, etag: str = ""
    ) -> Rejected:
        """Return the result for an error."""
        return cls(
            code=error.code, message=str(error), at=error.at, payload=payload, etag=etag
        )

    @property
    def error(self) -> KVSError:
        """The error, to raise it or to show it."""
        return error_of(self.code)(self.message, at=self.at)


Result: TypeAlias = Read | Listed | Examined | Watched | Replied | Changed | Rejected
