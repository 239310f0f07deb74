"""
The results of clients' reads and writes, in internal form.

A result is the same whether this node has made it or another one: results travel
between nodes as they are (R13).  The node to which the client is connected encodes them
in the client's protocol.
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
EventName: TypeAlias = Literal[
    "new", "set", "expire", "persist", "del", "expired", "evicted"
]


class _Result(
    msgspec.Struct, frozen=True, kw_only=True, array_like=True, tag=True, gc=False
):
    payload: Payload
    """The new causal payload: covers the client's, and what was read or written."""
    fresh: bool = True
    """False if the result is stale: the node may lack writes that the client depends on
    (R14, R15, R20), or that are older than the client allows (R25)."""
    staleness_s: float | None = None
    """For a read with bounded staleness: the result includes every write that was
    acknowledged more than this many seconds ago (R25)."""


class Read(_Result, frozen=True, kw_only=True, tag="Read"):
    """The result of reading one key: the winning version, if any, and the ETag."""

    version: Version | None
    etag: str
    """The key's ETag, a hash of its siblings' ids; empty if the key has no value."""
    siblings: Natural
    """The number of concurrent versions of the key that was read, not counting the
    tombstones that compaction writes (seals)."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One key with its value and metadata, in a key listing or in the change feed."""

    key: str
    value: bytes | None = None
    """The listed key's value in stored form; None if it has none, empty if the client
    did not ask for values."""
    expires: Natural = 0
    etag: str = ""
    ts: Natural = 0
    node: Natural = 0
    """The node that first processed the write of this key's value, given by its number
    in the cluster's view."""
    siblings: Natural = 0
    hidden: tuple[Hidden, ...] = ()
    """For a backup (``WatchOptions.all``): the losing siblings, also if the key shows
    no value."""
    omitted: Natural = 0
    """How many losing siblings were left out of ``hidden`` to fit into one message."""


class Listed(_Result, frozen=True, kw_only=True, tag="Listed"):
    """The result of a key listing: one page of keys and folders (R24)."""

    entries: list[Entry]
    folders: list[str]
    next: str | None
    """The cursor for the next page (``Selection.after``); None on the last page."""


class Sibling(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One of the concurrent versions of a key."""

    dot: Dot
    value: bytes | None
    """The sibling's value; None if it is a tombstone or has expired."""
    expires: Natural
    ts: Natural
    node: Natural
    joined: bool = False
    """Whether this sibling is one of those that are merged as a CRDT into the value
    that reads of its key show (``Examined.merged``)."""


class Examined(_Result, frozen=True, kw_only=True, tag="Examined"):
    """The result of a VERSIONS request: all siblings of a key, also the losing ones."""

    siblings: list[Sibling]
    """The key's siblings, beginning with the winner or with those that are merged as a
    CRDT.  If ``etag`` is empty, reads show none of them."""
    etag: str
    fate: FateName | None = None
    """What has become of the write whose id the client gave when it asked for a key's
    siblings: shown, hidden by a concurrent write, replaced, or unknown to this node."""
    held_by: list[Natural] = []
    """The replicas known to have the write whose id the client gave when it asked for a
    key's siblings; each by its number in the cluster's view."""
    merged: Hidden | None = None
    """The value that results from merging the key's concurrent versions, if they are
    merged as a CRDT (R32)."""


class KeyEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A keyspace notification: a key, and what has happened to it (R36)."""

    key: str
    name: EventName


class Watched(
    _Result, frozen=True, kw_only=True, eq=False, gc=True, weakref=True, tag="Followed"
):
    """
    A page of the change feed; readers at the same position share one object (R26).
    """

    reset: bool
    """Whether the change feed starts over with this page, so that its reader must first
    discard its copy of the keys."""
    entries: list[Entry]
    checkpoint: str
    """The position in the change feed after this page, as a signed token; the reader
    sends it as ``since`` to resume."""
    live: bool
    """Whether the change feed's reader has caught up with this node after this page; if
    not, more pages follow at once."""
    events: list[KeyEvent] = []
    place: ExpiryPlace | None = None
    """How far the ``expired`` keyspace notifications have been sent.  The reader passes
    this cursor as ``WatchOptions.events`` to get the next page."""


class Replied(_Result, frozen=True, kw_only=True, tag="Replied"):
    """The result of read-only Redis commands (R30)."""

    replies: list[bytes]
    """The packed outcome of each Redis command or transaction that has run; see
    ``commands/steps.py``.  An empty list, in answer to any forwarded read, means that
    the values are too large for the normal time limit: ask again with
    ``RequestOptions.patient``."""


class Changed(_Result, frozen=True, kw_only=True, tag="Changed"):
    """The result of a write request that was executed, now or in an earlier try."""

    executed: Executed | None
    """The record of the executed write request: its first dot, its timestamp and the
    status of each key.  None if there was nothing to write."""
    copies: Natural = 0
    """How many replicas are known to have the write on disk."""
    repeated: bool = False
    """Whether the request was a retry of one that had already been executed."""
    replies: list[bytes] = []
    """For Redis commands: the packed outcome of each command or transaction that
    ran."""


class Rejected(_Result, frozen=True, kw_only=True, tag="Rejected"):
    """
    The result of a client's request that failed because of the stored data, such as a
    conditional write with the wrong ETag.  Any other replica would reject it, too.
    """

    code: str
    message: str
    at: Natural | None = None
    etag: str = ""
    """For a failed conditional write: the present ETag of the key whose condition did
    not hold; empty if that key has no value."""

    @classmethod
    def of(
        cls, error: KVSError, payload: Payload = EMPTY_PAYLOAD, etag: str = ""
    ) -> Rejected:
        """
        Wrap the exception of a failed request in a result, which can be sent back to
        the node that the client is connected to.
        """
        return cls(
            code=error.code, message=str(error), at=error.at, payload=payload, etag=etag
        )

    @property
    def error(self) -> KVSError:
        """
        The exception that this result of a failed request stands for, to raise or to
        show to the client.
        """
        return error_of(self.code)(self.message, at=self.at)


Result: TypeAlias = Read | Listed | Examined | Watched | Replied | Changed | Rejected
