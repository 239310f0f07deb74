"""The state record of a replica, and the commits that it asks its storage for."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from twisted_kvs.core.causality import Actor, Dot, VersionVector
from twisted_kvs.core.cluster.view import NO_MEMBERSHIP, ViewRecord
from twisted_kvs.core.messages.peer import Bypass
from twisted_kvs.core.versions import Version
from twisted_kvs.core.wire import Cuts, Natural, WireVector

from .stage_changes import StagePart, ValidateStage


class ReplicaState(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The replica's metadata on disk: version vectors, Lamport counter and membership.
    Every commit rewrites this record together with its versions.
    """

    vv: WireVector
    clock: WireVector
    lamport: Natural
    holds_all: bool
    """Whether this node replicates all keys; False for a proxy (R13)."""
    membership: ViewRecord = NO_MEMBERSHIP
    floor: WireVector = {}
    """The compaction floor: the version vector below which causal pasts and tombstones
    were removed; at most ``vv`` (R10, R11).  A peer that lacks writes below it may have
    missed deletes, and needs a full resynchronisation."""
    retired: bytes = b""
    """The encoded table that shortens version vectors: named sets (generations) of
    ended writers (actors) with their last counters.  One entry with a set's name may
    replace the set in ``clock`` and ``floor``, but not in ``vv``, which says what is
    stored (R20)."""
    shared: str = ""
    """The name of the last agreed set of ended writers (a generation of retired actors)
    that every member is known to have.  Causal payloads may carry this name instead of
    a version vector entry for each of these writers (R20)."""
    dropped: WireVector = {}
    """The version vector of own writes that this node removed from its store when it
    turned from a replica into a proxy, after all replicas had them.  It tells peers of
    writes of this node that ``vv`` no longer shows (R15)."""
    horizon: WireVector | None = None
    """The version vector above which the store remembers every compacted delete for the
    change feed (R26).  None in a store of an older release, which remembered none: the
    floor is used then."""
    cuts: Cuts = {}
    """The lost writes (on no member's disk) that this replica has stopped waiting for,
    and that ``vv`` covers all the same: for each actor, the last counter before them
    (R28)."""
    bypass: Bypass | None = None
    """The record that compaction has stopped waiting for some absent members; None if
    it has not.  Their late writes are evicted, because the tombstones that would hide
    them may be gone (R45)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GraveyardChanges:
    """
    What a commit changes in the graveyard, the list of compacted deletes that is kept
    for the change feed (R26).
    """

    emptied: bool
    """Whether the commit first clears the list of compacted deletes that the store
    keeps for readers of the change feed."""
    graves: tuple[tuple[Dot, str], ...]
    """The deletes to remember for readers of the change feed, because this commit drops
    their last tombstones: the dot (write id) and the key of each."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pasts:
    """
    A range of stored versions of one writer (actor) from which compaction removes the
    causal history in bulk, because every member has it.  It affects only plain values
    that are small or very large; see ``loses_by_range`` (R11).
    """

    actor: Actor
    above: int
    last: int
    """The write counter of the last version whose causal past this bulk compaction
    drops, inclusive; ``above`` is the exclusive lower bound."""
    count: int
    upto: VersionVector
    """The version vector of the last version in this range of bulk compaction: its dot
    and causal past.  That version comes after the others, so the vector also covers
    their pasts, which are dropped."""

    @classmethod
    def until(cls, last: Version, *, above: int, count: int) -> Pasts:
        """
        Return the range of versions whose causal pasts compaction is to drop in bulk:
        those of ``last``'s writer after the counter ``above``, up to ``last``.
        """
        actor, counter = last.dot
        return cls(actor=actor, above=above, last=counter, count=count, upto=last.upto)


@dataclass(frozen=True, slots=True, kw_only=True)
class Commit:
    """One atomic change of the store: applied as a whole or not at all."""

    number: int
    """The sequence number of the commit, from 1 at every process start.  Commits become
    durable in this order."""
    state: ReplicaState
    insert: tuple[Version, ...] = ()
    """The versions that this commit adds to the store; none is visible there yet.  Each
    replaces an invisible copy with the same dot (write id) that a multi-part
    anti-entropy delta has brought."""
    remove: tuple[Dot, ...] = ()
    """The dots (write ids) of the versions that this commit removes from the store:
    replaced by an insert of this or an earlier commit, or removed by compaction.  A dot
    may be absent from the store."""
    removed: tuple[Version, ...] = ()
    """The versions that this commit removes, in the order of their ids in ``remove``;
    empty if they are not known.  They save the store from looking them up: it has all
    of them, unless it holds parts of a multi-part anti-entropy delta."""
    forget_pasts: tuple[Dot, ...] = ()
    """The dots (write ids) of stored versions whose causal history this commit erases
    to save space, because every member has those earlier writes (R11)."""
    forget_ranges: tuple[Pasts, ...] = ()
    """Ranges of stored versions whose causal history this commit erases in bulk, as
    part of compaction.  Allowed only while no multi-part anti-entropy delta is still
    being merged into the store."""
    stage: StagePart | None = None
    validate: ValidateStage | None = None
    drop_stage: int | None = None
    fold_versions: int = 0
    """How much of the cleanup after a large anti-entropy transfer this commit does: the
    number of received versions, of the oldest complete transfer, to merge into the
    store.  Those that another version of their key replaces are dropped, the others
    become ordinary versions."""
    forget_all: bool = False
    """Whether the commit first empties the store, because the replica becomes a proxy:
    all versions, parts of anti-entropy deltas and records of compacted deletes
    (R15)."""
    burials: GraveyardChanges | None = None
    conflicts: int = 0
    """Number of keys at which a new version has siblings, so that timestamps decide
    which one is shown.  For metrics; the store ignores it."""
    minted: tuple[Version, ...] = ()
    """This node's own new writes in the order of their counters, including those that
    were overwritten within the commit.  They are pushed to peers when the commit is
    durable; the store ignores them."""


class CommitResult(msgspec.Struct, frozen=True, gc=False):
    """
    The store's checksum and its remaining cleanup work after a commit, read in the same
    transaction.
    """

    live_hash: int
    """The store's checksum: the 64-bit XOR of ``version_hash`` over all visible
    versions (R17)."""
    unfolded: int
    """The cleanup that is left after large anti-entropy transfers: how many received
    versions are still to be merged into the ordinary ones.  Also above 0 while versions
    that a full resynchronisation found deleted are still to be removed."""
