"""
Results of the operations of a replica.

A result names the commit that must be durable before the result may leave the node.

Rules: R3, write; R6, knowledge, applied and durable; R7, a pull is one atomic delta;
R8, eager push; R9, delete; R10, floor and full join; R11, forget pasts; R15, roles;
R18, payload and envelope; R20, retired actors; R26, feed; R28, lost writes.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import msgspec

from twisted_kvs.core.causality import EMPTY, Actor, VersionVector, join, leq
from twisted_kvs.core.gc.fence import Fence
from twisted_kvs.core.gc.retired_actors import NO_RETIRED, Retired
from twisted_kvs.core.messages.key_events import EventRecord
from twisted_kvs.core.messages.requests import Executed
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.versions import Version

from .state import ReplicaState


class Frontier(msgspec.Struct, frozen=True, gc=False):
    """
    A snapshot of a replica's version vectors and Lamport counter.  ``ReplicaState``
    shows them in an example.
    """

    vv: VersionVector
    """The writes that are stored here, or were and have been replaced."""
    clock: VersionVector
    """All writes that this node has received or heard of, also missing ones."""
    lamport: int
    """The node's Lamport counter, as in causal payloads."""
    floor: VersionVector = {}
    """
    The vector below which compaction has dropped pasts and tombstones.  A peer that
    does not cover it may have missed deletes.  It needs a full join, a transfer that
    also lists all live versions.
    """
    retired: Retired = NO_RETIRED
    """
    The actors that write no more.  In messages and payloads one entry, a marker, stands
    for many of them.
    """
    dropped: VersionVector = {}
    """The writes that this node made, and dropped on becoming a proxy, after all
    replicas had them."""
    horizon: VersionVector = {}
    """The vector above which the change feed knows every delete.  A reader whose
    checkpoint does not cover it must start over."""
    cuts: VersionVector = {}
    """For each actor with lost writes, the last counter before them.  ``vv`` also
    covers the writes above these cuts, which were given up."""

    @classmethod
    def of(cls, state: ReplicaState, retired: Retired) -> Frontier:
        """Return the vectors of a state record, with their markers expanded."""
        return cls(
            vv := retired.layered(state.vv),
            join(retired.unpack(state.clock), vv),
            state.lamport,
            retired.unpack(state.floor),
            retired,
            state.dropped,
            retired.unpack(state.horizon or EMPTY),
            state.cuts,
        )

    @property
    def closed(self) -> VersionVector:
        """
        ``vv`` if it is causally closed (it covers the past of each of its writes), as
        it usually is; else the empty vector.
        """
        return self.vv if leq(self.clock, self.vv) else EMPTY

    def expand(self, payload: Payload) -> Payload:
        """
        Return a causal payload with its marker expanded.

        A marker that this node does not know stays.  Reads then wait for it as for a
        missing write; a write does not come after such a payload.
        """
        vector, lamport = payload
        expanded = self.retired.unpack(vector)
        return payload if expanded is vector else Payload(expanded, lamport)


class Minted(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """The result of a local write."""

    version: Version
    created: bool
    """Whether the write created the key: the node showed no value of it before."""
    payload: Payload
    commit: int
    """The number of the commit that must be durable before the write is answered."""


class Compacted(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """Result of compacting some keys."""

    commit: int
    changed: int
    """The number of keys at which a past was dropped, or a seal dropped or written."""
    seals: int
    """The number of seals written; ordinary writes, to be pushed to peers."""


class PushResult(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """The result of applying the writes that a peer has pushed."""

    commit: int
    """The number of the commit that must be durable before the push is acknowledged."""
    gap: bool
    """Whether writes are missing before a pushed one: pull from the sender."""
    taken: int
    """The number of pushed versions that were new to this node."""


@dataclass(slots=True)
class Stage:
    """
    The progress of a multi-part delta that is being received.  Its versions are stored,
    but invisible until the last part has arrived.
    """

    number: int
    base: VersionVector
    """The receiver's vector at the pull; the delta leaves these writes out."""
    claim: VersionVector
    """The sender's vector; the receiver has these writes once the stage is visible."""
    lamport: int
    upto: VersionVector
    """Covers the received versions and their pasts; is joined into the causal clock at
    the end."""
    floor: VersionVector = field(default_factory=dict)
    """The sender's floor.  The receiver gets no pasts or tombstones below it, so it
    raises its own floor when the stage becomes visible."""
    fence: Fence | None = None
    """For a full join: which local versions the sender has removed."""
    versions: int = 0
    bulk_seals: list[Version] = field(default_factory=list)
    clear_keys: list[str] = field(default_factory=list)
    seals_keys: bool = False
    """Whether the stage has a single seal of a client's key."""
    executed: list[Executed] = field(default_factory=list)
    """The requests that made the delta's versions, to recognise retries."""
    events: list[EventRecord] = field(default_factory=list)
    staged: dict[Actor, int] = field(default_factory=dict)
    """Covers the versions received so far; a resumed delta leaves them out."""
    last: Actor | None = None
    """The actor of the last version received; the sender lists one actor after the
    other."""
    relists: bool = False
    """Whether a full join was just resumed from a new snapshot, so that the sender
    lists its live dots anew."""
    folded: bool = False
    """``Delta.folded`` of the sender's snapshot from which the first live dots came."""
    cuts: VersionVector = field(default_factory=dict)
    """
    The sender's record of lost writes; the stage is applied only if this node has the
    same record.
    """
