"""
The versions by which a replica evicts keys (R45).

Invariant: an eviction replaces only what its node has, and ranks just below the value
that it removes.  So a concurrent write wins against the eviction if it would have won
against the value, and a write that the value has beaten stays hidden.  The eviction
also names the value, so that a write which has replaced it wins with any timestamp.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

from twisted_kvs.core.causality import VersionVector, join, leq
from twisted_kvs.core.versions import (
    SEAL_TS,
    Antichain,
    Evicted,
    Version,
    has_crdt,
    stands_for,
)

from .replica import Replica

_Removal: TypeAlias = tuple[tuple[str, bytes | None, int], int, Evicted]
"""A write that removes a value, its timestamp, and the versions that it names."""


def evict(
    replica: Replica,
    shown: Sequence[Version],
    stable: VersionVector,
    *,
    wall_us: int,
) -> list[Version]:
    """
    Evict keys, and return the new versions.

    A key is left out if its eviction might replace a write that the replica lacks.

    :param shown: the winners of different keys in the applied state.
    :param stable: the writes that every member has (R12).
    """
    return _remove(replica, [_removal(replica, one, stable, wall_us) for one in shown])


def seal_rows(replica: Replica, keys: list[str]) -> None:
    """Remove unused rows of lists (R42), also while the replica lacks writes."""
    _remove(replica, [((key, None, 0), SEAL_TS, ()) for key in keys])


def _remove(replica: Replica, removals: list[_Removal]) -> list[Version]:
    if removals and replica.may_seal:
        return replica.put_dated(removals)
    made = []
    for write, ts, evicted in removals:
        past, vv = replica.replaced([write[0]]), replica.applied.vv
        # A write of the second actor comes after all that this actor has named (R3).
        if leq(past, vv) or leq(replica.writers.second.upto, join(past, vv)):
            made += replica.put_dated([(write, ts, evicted)])
    return made


def _removal(
    replica: Replica, shown: Version, stable: VersionVector, wall_us: int
) -> _Removal:
    key, below = shown.key, max(shown.ts - 1, 0)
    siblings = replica.antichains.applied(key)
    if has_crdt(siblings):
        # Otherwise a concurrent change would bring back old contents of other items.
        return (key, *replica.editor.replacing(siblings, None, 0, wall_us)), below, ()
    # No older write can follow a stable value, so the first phase of R9 is not needed.
    is_final = len(siblings) == 1 and leq(shown.upto, stable)
    if is_final:
        return (key, None, 0), SEAL_TS, ()
    evicted = {gone for one in siblings for gone in stands_for(one, siblings)}
    return (key, None, 0), below, tuple(sorted(evicted))


def may_be_evicted(siblings: Antichain) -> bool:
    """Return whether a key without a value has any version but a client's tombstone."""
    return any(one.is_seal or one.evicted or one.value is not None for one in siblings)


def is_eviction(shown: Version, removal: Version) -> bool:
    """Return whether the removal of an unexpired value is an eviction, not a delete."""
    return removal.is_seal or removal.ts == shown.ts - 1
