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
    """The vectors and L of a replica at one instant."""

    vv: VersionVector
    """The writes that are stored here, or were and have been replaced (R6)."""
    clock: VersionVector
    """What the next write comes after (R3).  Unlike ``vv`` it can name writes that this
    node has only heard of."""
    lamport: int
    """L of R18."""
    floor: VersionVector = {}
    """Below this, history was forgotten (R10, R11)."""
    retired: Retired = NOBODY
    """Retired actors (R20)."""
    dropped: VersionVector = {}
    """Own writes that this node dropped after all replicas had them (R15)."""
    horizon: VersionVector = {}
    """Whoever covers this finds every deletion in the feed (R26)."""
    cuts: VersionVector = {}
    """Where writes were given up (R28)."""

    @classmethod
    def of(cls, state: ReplicaState, retired: Retired) -> Frontier:
        """Return the frontier of a state record, with expanded markers (R20)."""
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
        """VV if it covers the past of each of its writes, as mostly; else nothing."""
        return self.vv if leq(self.clock, self.vv) else EMPTY

    def expand(self, payload: Payload) -> Payload:
        """
        Replace the marker of retired actors in a payload by these actors (R20).

        A marker that this node does not know stays.  Reads then wait for it as for a
        missing write; a write does not come after such a payload.
        """
        vector, lamport = payload
        expanded = self.retired.unpack(vector)
        return payload if expanded is vector else Payload(expanded, lamport)


class Minted(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """Result of a write."""

    version: Version
    created: bool
    """Whether the node showed no value of the key before."""
    payload: Payload
    commit: int
    """The write may be answered when this commit is durable."""


class Compacted(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """Result of compacting some keys."""

    commit: int
    changed: int
    """Number of keys at which a past was forgotten, or a seal dropped or written."""
    seals: int
    """Number of seals written.  They are ordinary writes, to be pushed (R9)."""


class Taken(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """Result of a received push."""

    commit: int
    """The acknowledgement may leave when this commit is durable."""
    gap: bool
    """Whether writes are missing before a pushed one: pull from the sender (R8)."""
    taken: int
    """Number of versions that were new."""


@dataclass(slots=True)
class Stage:
    """A delta in parts that is being received (R7)."""

    number: int
    base: VersionVector
    claim: VersionVector
    lamport: int
    upto: VersionVector
    """Join of ``upto`` of its versions; joins the clock in the turn in which VV
    moves."""
    floor: VersionVector = field(default_factory=dict)
    """The sender's floor; joins this node's floor in the same turn."""
    fence: Fence | None = None
    """Of a full join: which versions survive it (R10)."""
    versions: int = 0
    executed: list[Executed] = field(default_factory=list)
    """Requests that made these versions."""
    staged: dict[Actor, int] = field(default_factory=dict)
    """Nothing that this covers has to be received any more."""
    last: Actor | None = None
    """The actor of the last version; the sender lists one actor after the other."""
    relists: bool = False
    """Whether the next part begins the list of live dots anew."""
    cuts: VersionVector = field(default_factory=dict)
    """Where its sender has given up writes (R28)."""
