"""The state record of a replica, and the commits that it asks its storage for."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from twisted_kvs.core.causality import Actor, Dot, VersionVector
from twisted_kvs.core.cluster.view import NO_MEMBERSHIP, ViewRecord
from twisted_kvs.core.versions import Version
from twisted_kvs.core.wire import Cuts, Natural, WireVector

from .stage_changes import StagePart, ValidateStage


class ReplicaState(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state record, which every commit rewrites together with its versions."""

    vv: WireVector
    clock: WireVector
    lamport: Natural
    holds_all: bool
    """False for a proxy (R13)."""
    membership: ViewRecord = NO_MEMBERSHIP
    floor: WireVector = {}
    """Below this, pasts were forgotten and seals dropped (R10, R11); at most VV."""
    retired: bytes = b""
    """Generations of retired actors (R20).  Markers of them may stand in ``clock`` and
    ``floor``, but not in ``vv``, which says what is stored."""
    shared: str = ""
    """The last generation that every member is known to have."""
    dropped: WireVector = {}
    """Own writes that were dropped after all replicas had them (R15)."""
    horizon: WireVector | None = None
    """There is a grave of each seal that was dropped above this (R26).  None in a store
    of an older program, which left no graves: then it is the floor."""
    cuts: Cuts = {}
    """For each actor of which writes were given up: the last counter before them
    (R28)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GraveyardChanges:
    """What a commit changes in the graveyard (R26)."""

    emptied: bool
    """Whether it removes all earlier graves first."""
    graves: tuple[tuple[Dot, str], ...]
    """The dots and keys of the seals that it drops."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pasts:
    """The pasts of those versions in a range of dots that ``loses_by_range`` (R11)."""

    actor: Actor
    above: int
    last: int
    """The range has the counters above one, up to this one."""
    count: int
    upto: VersionVector
    """Of the last version.  It comes after the others, so this covers their pasts."""

    @classmethod
    def until(cls, last: Version, *, above: int, count: int) -> Pasts:
        """Return the range that ends with a version."""
        actor, counter = last.dot
        return cls(actor=actor, above=above, last=counter, count=count, upto=last.upto)


@dataclass(frozen=True, slots=True, kw_only=True)
class Commit:
    """One atomic change of the store: applied as a whole or not at all."""

    number: int
    """Counts from 1 at every process start.  Commits become durable in this order."""
    state: ReplicaState
    insert: tuple[Version, ...] = ()
    """New versions, which the store does not show yet.  Each replaces a staged version
    with the same dot."""
    remove: tuple[Dot, ...] = ()
    """Versions that are dominated by an insert of this or an earlier commit, or reaped.
    A dot may be absent from the store."""
    removed: tuple[Version, ...] = ()
    """Those that ``remove`` names, in its order; empty if they are not known.  A store
    without stages contains all of them, so it need not look."""
    forget_pasts: tuple[Dot, ...] = ()
    """Stored versions that lose their past (R11)."""
    forget_ranges: tuple[Pasts, ...] = ()
    """More of them; only while no stage is valid."""
    stage: StagePart | None = None
    validate: ValidateStage | None = None
    drop_stage: int | None = None
    fold_versions: int = 0
    """Fold up to this many versions of the oldest valid stage: drop those that are
    dominated within their key, turn the others into ordinary versions."""
    forget_all: bool = False
    """Drop every version, stage and grave first (a demoted replica, R15)."""
    burials: GraveyardChanges | None = None
    conflicts: int = 0
    """Number of keys at which a new version has siblings, so that timestamps decide
    which one is shown.  For metrics; the store ignores it."""
    minted: tuple[Version, ...] = ()
    """Own writes in the order of their counters, including those that were overwritten
    within the commit.  To be pushed when it is durable; the store ignores them."""


class CommitResult(msgspec.Struct, frozen=True, gc=False):
    """What the store reports after a commit, read in the same transaction."""

    live_hash: int
    """XOR of ``version_hash`` over all visible versions (R17), 64 bits."""
    unfolded: int
    """Versions of valid stages that are still to be folded.  Also above 0 while
    versions that a full join doomed are still to be removed."""
