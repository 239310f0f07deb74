"""
Results of the operations of a replica.

A result names the commit that must be durable before the result may leave the node.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import msgspec

from twisted_kvs.core.causality import EMPTY, Actor, VersionVector, join, leq
from twisted_kvs.core.gc.fence import Fence
from twisted_kvs.core.gc.retired_actors import NOBODY, Retired
from twisted_kvs.core.messages.requests import Executed
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.versions import Version

from .state import ReplicaState


class Frontier(msgspec.Struct, frozen=True, gc=False):
    """A snapshot of a replica's version vectors and Lamport counter."""

    vv: VersionVector
    """The replica's version vector: the writes that are stored here, or were and have
    been replaced (R6)."""
    clock: VersionVector
    """The version vector of all writes that this node has received or heard of.  Unlike
    ``vv`` it can name writes that are missing here (R3)."""
    lamport: int
    """The node's Lamport counter, as in causal payloads (R18)."""
    floor: VersionVector = {}
    """The compaction floor: the version vector below which causal pasts and tombstones
    were removed (R10, R11).  A peer that lacks writes below it may have missed deletes,
    and needs a full resynchronisation."""
    retired: Retired = NOBODY
    """The retired actors: writer identities of ended processes, which vectors in
    messages and payloads abbreviate (R20)."""
    dropped: VersionVector = {}
    """The version vector of own writes that this node dropped on becoming a proxy,
    after all replicas had them (R15)."""
    horizon: VersionVector = {}
    """The version vector above which the change feed knows every delete.  A reader
    whose checkpoint does not cover it must start over (R26)."""
    cuts: VersionVector = {}
    """The lost writes (on no member's disk) that this replica has stopped waiting for,
    and that ``vv`` covers all the same: for each actor, the last counter before them
    (R28)."""

    @classmethod
    def of(cls, state: ReplicaState, retired: Retired) -> Frontier:
        """
        Return the version vectors of a stored state record, with the abbreviated
        retired actors listed in full (R20).
        """
        return cls(
            state.vv,
            join(retired.unpack(state.clock), state.vv),
            state.lamport,
            retired.unpack(state.floor),
            retired,
            state.dropped,
            retired.unpack(state.floor if state.horizon is None else state.horizon),
            state.cuts,
        )

    @property
    def closed(self) -> VersionVector:
        """
        A version vector for a causal payload that stands for all that this replica has:
        its own, if that covers the causal past of each of its writes, as it usually
        does; otherwise the empty vector.
        """
        return self.vv if leq(self.clock, self.vv) else EMPTY

    def expand(self, payload: Payload) -> Payload:
        """
        Return a causal payload with its marker, the entry that abbreviates a set of
        retired actors, replaced by these actors (R20).

        A marker that this node does not know stays.  Reads then wait for it as for a
        missing write; a write does not come after such a payload.
        """
        vector, lamport = payload
        expanded = self.retired.unpack(vector)
        return payload if expanded is vector else Payload(expanded, lamport)


class Minted(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """
    The result of a local write: the new version, the causal payload for the client, and
    the commit to wait for.
    """

    version: Version
    created: bool
    """Whether the write created the key: the node showed no value of it before."""
    payload: Payload
    commit: int
    """The number of the disk commit that stores this local write; the client is
    answered only when that commit is durable."""


class Compacted(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """Result of compacting some keys."""

    commit: int
    changed: int
    """The number of keys that this compaction has changed: it dropped a causal past, or
    dropped or wrote one of its own tombstones (a seal)."""
    seals: int
    """The number of seals that this compaction has written: tombstones that lose every
    conflict.  They are ordinary writes, to be pushed to peers (R9)."""


class Taken(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """The result of applying the writes that a peer has pushed."""

    commit: int
    """The number of the commit that must be durable before the push is acknowledged."""
    gap: bool
    """Whether a write that a peer has pushed could not be applied, because earlier
    writes of its actor are missing here.  This node must then pull from that peer
    (R8)."""
    taken: int
    """The number of pushed versions that were new to this node."""


@dataclass(slots=True)
class Stage:
    """
    The progress of a multi-part anti-entropy delta that is being received.  Its
    versions are stored, but invisible until the last part has arrived (R7).
    """

    number: int
    base: VersionVector
    claim: VersionVector
    lamport: int
    upto: VersionVector
    """A version vector that covers the versions received in this anti-entropy transfer,
    and their causal pasts.  When the transfer becomes visible, it is merged into the
    node's vector of all writes heard of (the clock)."""
    floor: VersionVector = field(default_factory=dict)
    """The version vector below which the sender of this transfer has compacted
    tombstones and history.  The receiver gets none of these either, so it raises its
    own such vector (floor) when the transfer becomes visible."""
    fence: Fence | None = None
    """If this transfer is a full resynchronisation: tells the local versions to keep
    from those that the sender has deleted or overwritten (R10)."""
    versions: int = 0
    executed: list[Executed] = field(default_factory=list)
    """The records of the requests that made the delta's versions, to recognise
    retries."""
    staged: dict[Actor, int] = field(default_factory=dict)
    """The version vector of what this multi-part anti-entropy transfer has delivered so
    far.  If the transfer is interrupted and resumed, the sender leaves that out."""
    last: Actor | None = None
    """The actor (writer identity) of the last version received in this anti-entropy
    transfer.  Versions arrive grouped by actor, so a new actor means that the previous
    one is complete."""
    relists: bool = False
    """Whether a full resynchronisation was just resumed from a new snapshot of the
    sender.  The sender lists all versions that it has, so that the receiver can remove
    the others; that list then starts anew, and the part stored so far is deleted."""
    cuts: VersionVector = field(default_factory=dict)
    """The lost writes that the sender of this transfer has stopped waiting for: for
    each actor, the last counter before them.  The transfer may be applied only if this
    node agrees on them (R28)."""
