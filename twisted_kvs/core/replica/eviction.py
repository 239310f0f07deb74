"""
The versions by which a replica evicts keys (R45).

Invariant: an eviction replaces only what its node has, and ranks just below the value
that it removes.  So a concurrent write wins against the eviction if it would have won
against the value, and a write that the value has beaten stays hidden.
"""

from __future__ import annotations

from collections.abc import Sequence

from twisted_kvs.core.causality import VersionVector, join, leq
from twisted_kvs.core.versions import SEAL_TS, Version, has_crdt

from .replica import Replica


def evict(
    replica: Replica, shown: Sequence[Version], stable: VersionVector, *, wall_us: int
) -> list[Version]:
    """
    Evict keys, and return the new versions.

    A key is left out if its eviction might replace a write that the replica lacks.

    :param shown: what different keys show in the applied state.
    :param stable: the version vector of the writes that every member has (R12).
    """
    if shown and replica.may_seal:
        return replica.put_dated([_removal(replica, v, stable, wall_us) for v in shown])
    made = []
    for version in shown:
        past, vv = replica.replaced([version.key]), replica.applied.vv
        # A write of the second actor comes after all that this actor has named (R3).
        if leq(past, vv) or leq(replica.writers.second.upto, join(past, vv)):
            made += replica.put_dated([_removal(replica, version, {}, wall_us)])
    return made


def _removal(
    replica: Replica, shown: Version, stable: VersionVector, wall_us: int
) -> tuple[tuple[str, bytes | None, int], int]:
    """Return the write that evicts a key, and its timestamp."""
    key, below = shown.key, max(shown.ts - 1, 0)
    siblings = replica.antichains.applied(key)
    if has_crdt(siblings):
        # Otherwise a concurrent change would bring back old contents of other items.
        return (key, *replica.editor.replacing(siblings, None, 0, wall_us)), below
    # No older write can follow a stable value, so the first phase of R9 is not needed.
    is_final = len(siblings) == 1 and leq(shown.upto, stable)
    return (key, None, 0), SEAL_TS if is_final else below


def is_eviction(shown: Version, removal: Version) -> bool:
    """Whether the removal of a value that had not expired is an eviction."""
    return removal.is_seal or removal.ts == shown.ts - 1
