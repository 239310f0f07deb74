"""
Frees the space of deleted keys without bringing their values back.

In a partition, node b writes ``k = old`` at time 1, and node a deletes ``k`` at time 2.
After the heal, both have the value and the tombstone as siblings, and the tombstone
wins.  If they dropped the tombstone now that all members have it, ``old`` would be
shown again.

It is not enough to drop the losing siblings with it, because replicas drop things at
different times.  Another old write of ``k`` that arrives late would lose on a replica
that still has the tombstone, and be shown on one that has dropped it.

So compaction waits until a version is stable: every member has reported that it has the
version, and its past, which is all that the version comes after.  Then:

1. Each replica drops the past of a stable version (``forget_stable``).
2. When all siblings are stable, and the winner is a tombstone or has expired
   everywhere (``awaits_seal``), one replica writes a seal: a tombstone with the lowest
   timestamp.  The seal is replicated like any write.  It replaces ``old`` and the
   delete, but wins against no concurrent value.
3. When the seal is stable, each replica drops it, and nothing is left of ``k``.  A late
   write is shown with the seal and without it, so the replicas agree.

A replica joins what it drops into its floor: one vector for all forgotten history.  A
node that lacks writes below the floor catches up by ``fence.py``.  One version may
stand for the seals of many keys; see ``bulk_seals.py``.

``Compactor`` calls ``stable`` for each pass over the store, every two seconds, and
``Replica.compact`` applies the three phases to each key.  ``TombstoneTests`` in
``protocol/test_compaction.py`` plays the case, without the late write.  All
cases: ``docs/internals/protocol/compaction.md``.

Rules: R9, delete; R11, forget pasts; R12, stable; R27, expiry; R28, lost writes;
R32, join; R34, garbage collection in CRDTs; R45, eviction.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter

import msgspec

from twisted_kvs.core.causality import (
    COUNTER_MAX,
    EMPTY,
    Dot,
    VersionVector,
    join,
    leq,
    meet,
)
from twisted_kvs.core.values import EMPTIED, merges
from twisted_kvs.core.versions import (
    Load,
    Outline,
    Outlines,
    has_crdt,
    has_eviction,
    winner,
)

RANGE_VALUE_BYTES_MAX = 1024
"""Only versions with a value up to this size lose their past in bulk, because the store
rewrites each of them with its value."""


def stable(
    own: VersionVector, reports: Iterable[VersionVector | None]
) -> VersionVector:
    """
    Return the stable writes: the pointwise minimum of all members' vectors.

    With its report, a node also promises that each of its later writes replaces the
    reported versions of that key, or is at least made after them.  So a stable version
    is before all writes of its key that are still to come.  This follows the causal
    stability of Baquero, Almeida and Shoker, arXiv 1710.04469.

    :param own: this node's durable version vector.
    :param reports: the last reported vector of every other member, None for a member
        that has not reported; then nothing is stable.
    """
    minimum = own
    for report in reports:
        if report is None:
            return EMPTY
        minimum = meet(minimum, report)
    return minimum


def forget_stable(
    siblings: Outlines, stable: VersionVector, load: Load
) -> tuple[Outlines, VersionVector]:
    """
    Drop the stable pasts and seals among the siblings of one key.

    A pass of compaction does not visit every key, so a past also marks a key as
    unfinished.  The pasts stay in two cases: an empty CRDT has no other such mark, or a
    sibling is an eviction, the tombstone by which a full cache drops a value.

    :returns: the siblings that are left, ``siblings`` itself if nothing changes; and
        the vector that the floor must cover from now on.
    """
    remaining: list[Outline] = []
    floor: VersionVector = EMPTY
    # CRDT siblings whose merge is empty keep their pasts: compaction finds the key only
    # by these pasts, and still has to seal it.
    keeps_pasts = (
        len(siblings) > 1 and has_crdt(siblings) and _is_emptied(winner(siblings, load))
    )
    # Drop their pasts anyway if a sibling is a tombstone: compaction finds the key by
    # the tombstone, which may stay for months.
    keeps_pasts = keeps_pasts and all(
        v.value is not None or v.is_seal for v in siblings
    )
    # If a sibling is an eviction, the pasts decide the winner, so they stay.
    keeps_pasts = keeps_pasts or has_eviction(siblings)
    for version in siblings:
        upto = version.upto
        has_garbage = (version.past and not keeps_pasts) or version.is_seal
        if has_garbage and leq(upto, stable):
            floor = join(upto, floor) if floor else upto
            if version.is_seal:
                continue
            version = msgspec.structs.replace(version, past={})
        remaining.append(version)
    return (tuple(remaining), floor) if floor else (siblings, EMPTY)


def has_long_value_with_past(siblings: Outlines) -> bool:
    """Return whether ``forget_stable`` could make the store rewrite a long value."""
    return any(v.past and len(v.value or b"") > RANGE_VALUE_BYTES_MAX for v in siblings)


def upto_of(versions: Iterable[Outline]) -> VersionVector:
    """Return a vector that covers versions and their remaining pasts."""
    # The writes of an actor come after each other: the past of the last one covers the
    # other pasts.
    last = {one.actor: one for one in sorted(versions, key=attrgetter("counter"))}
    return join(EMPTY, *[one.upto for one in last.values()])


def is_in_doubt(siblings: Outlines) -> bool:
    """
    Return whether replicas may disagree on the winner of a key.

    If a sibling is an eviction, the winner depends on the pasts of the other siblings.
    A late eviction may find such a past dropped here, but not elsewhere.  To agree
    again, each replica at which the eviction wins seals the key.
    """
    return has_eviction(siblings) and not all(version.past for version in siblings)


def is_sealed_soon(version: Outline) -> bool:
    """Return whether a version without siblings gets its seal once it is stable."""
    return version.value is None and not version.expires


def _is_emptied(won: Outline | None) -> bool:
    return won is not None and won.expires == EMPTIED and merges(won.value)


def dropped_seals(before: Outlines, after: Outlines) -> list[tuple[Dot, str]]:
    """
    Return the seals that ``forget_stable`` has dropped; the change feed needs them.
    """
    dropped = [v for v in before if v.is_seal and all(v is not kept for kept in after)]
    return [(seal.dot, seal.key) for seal in dropped]


def awaits_seal(
    siblings: Outlines,
    stable: VersionVector,
    load: Load,
    *,
    passed_us: int = 0,
    cuts: VersionVector = EMPTY,
    kept_from_us: int = COUNTER_MAX,
) -> bool:
    """
    Return whether a key may be sealed: it is deleted or expired, and stable.

    :param passed_us: a time that the wall clocks of all members have passed.
    :param cuts: where the lost writes of each actor begin.  If any are lost, a
        tombstone with an expiry is kept until it expires.
    :param kept_from_us: CRDTs that became empty at or after this time are kept.
    """
    if cuts and any(v.value is None and v.expires > passed_us for v in siblings):
        # Keep the tombstone: it may be stable only because the write that it replaces
        # was given up.  If that write returns under a new dot, it would win against a
        # seal.
        return False
    if len(siblings) == 1 and not siblings[0].is_over(passed_us):
        return False  # Nearly every key.
    if not all(leq(version.upto, stable) for version in siblings):
        return False
    won = winner(siblings, load)
    return (
        won is not None
        and won.is_over(passed_us)
        and not won.is_seal
        and not (won.ts >= kept_from_us and _is_emptied(won))
    )
