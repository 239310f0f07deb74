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
    """The encoded generations (agreed sets) of retired actors (R20).  One marker entry
    may replace a generation in ``clock`` and ``floor``, but not in ``vv``, which says
    what is stored."""
    shared: str = ""
    """The name of the last generation of retired actors that every member is known to
    have, so that causal payloads may be shortened by it (R20)."""
    dropped: WireVector = {}
    """The version vector of own writes that this node dropped on becoming a proxy,
    after all replicas had them (R15)."""
    horizon: WireVector | None = None
    """The version vector above which the store remembers every compacted delete for the
    change feed (R26).  None in a store of an older release, which remembered none: the
    floor is used then."""
    cuts: Cuts = {}
    """The lost writes (on no member's disk) that this replica has stopped waiting for,
    and that ``vv`` covers all the same: for each actor, the last counter before them
    (R28)."""
    bypass: Bypass | None = None
    """The absent members for which compaction has stopped waiting, so that their writes
    may have lost against tombstones that are gone; None if there are none (R45)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GraveyardChanges:
    """
    What a commit changes in the graveyard, the list of compacted deletes that is kept
    for the change feed (R26).
    """

    emptied: bool
    """Whether the commit first removes all earlier records of compacted deletes."""
    graves: tuple[tuple[Dot, str], ...]
    """The deletes to remember for readers of the change feed, because this commit drops
    their last tombstones: the dot (write id) and the key of each."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pasts:
    """
    A range of one actor's versions whose causal pasts compaction drops in bulk.  Only
    versions for which ``loses_by_range`` holds are affected (R11).
    """

    actor: Actor
    above: int
    last: int
    """The last counter in the range, inclusive; ``above`` is the exclusive lower
    bound."""
    count: int
    upto: VersionVector
    """The dot and causal past of the range's last version.  That version comes after
    the others, so this vector covers their pasts, too."""

    @classmethod
    def until(cls, last: Version, *, above: int, count: int) -> Pasts:
        """
        Return the range of versions after the counter ``above``, up to the version
        ``last``.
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
    """The versions to insert, which the store does not show yet.  Each replaces a copy
    with the same dot that a multi-part delta has staged."""
    remove: tuple[Dot, ...] = ()
    """The dots of the versions to remove: replaced by an insert of this or an earlier
    commit, or removed by compaction.  A dot may be absent from the store."""
    removed: tuple[Version, ...] = ()
    """The versions whose dots are in ``remove``, in the same order; empty if they are
    not known.  A store without staged deltas contains all of them, so it need not look
    them up."""
    forget_pasts: tuple[Dot, ...] = ()
    """The dots of stored versions whose causal past compaction drops (R11)."""
    forget_ranges: tuple[Pasts, ...] = ()
    """Ranges of stored versions whose causal pasts compaction drops.  Only while no
    multi-part delta is still being merged into the store."""
    stage: StagePart | None = None
    validate: ValidateStage | None = None
    drop_stage: int | None = None
    fold_versions: int = 0
    """How much of the cleanup after a large anti-entropy transfer this commit does: the
    number of received versions, of the oldest complete transfer, to merge into the
    store.  Those that another version of their key replaces are dropped, the others
    become ordinary versions."""
    forget_all: bool = False
    """Whether to drop all versions, staged deltas and records of compacted deletes
    first, because the replica becomes a proxy (R15)."""
    burials: GraveyardChanges | None = None
    conflicts: int = 0
    """Number of keys at which a new version has siblings, so that timestamps decide
    which one is shown.  For metrics; the store ignores it."""
    minted: tuple[Version, ...] = ()
    """This node's own new writes in the order of their counters, including those that
    were overwritten within the commit.  They are pushed to peers when the commit is
    durable; the store ignores them."""


class CommitResult(msgspec.Struct, frozen=True, gc=False):
    """What the store reports after a commit, read in the same transaction."""

    live_hash: int
    """The store's checksum: the 64-bit XOR of ``version_hash`` over all visible
    versions (R17)."""
    unfolded: int
    """The cleanup that is left after large anti-entropy transfers: how many received
    versions are still to be merged into the ordinary ones.  Also above 0 while versions
    that a full resynchronisation found deleted are still to be removed."""
