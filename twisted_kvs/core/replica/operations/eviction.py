"""
Evicts keys without destroying what clients write on the other side of a partition.

All nodes have ``key = first``.  Then node C is cut off::

    node C    SET key second
    node A    is full, and evicts key a moment later

If the eviction were an ordinary delete, its later timestamp would win.  After the heal
``second`` would be gone, although A only wanted the space of ``first``.  Nor can A just
drop the key from its own disk: replicas with equal version vectors must have equal
data, because gossip finds missing writes by these vectors alone.

So an eviction is a replicated write that replaces only what its node has, and loses
against a concurrent write.  ``GET key`` returns ``second``.  It has three forms:

* If every member has the value, as here, it is a seal: a tombstone that wins against
  no concurrent value, whatever the clocks say.
* Otherwise it is a tombstone dated 1 µs before the value, so that a write which has
  lost to the value still loses.  It also names the value, so that a write which has
  replaced the value wins with any timestamp.
* For a CRDT it is an empty CRDT whose history has seen no write, so it removes no item
  from a concurrent version; see ``crdt/evictions.py``.

``eviction/evictions.py`` calls ``evict`` with the keys that the policy has chosen.
``replication/compaction/absence.py`` calls ``free_expired`` while a member is away.

The case is ``test_concurrent_write_wins`` in ``eviction/test_replicas.py``.  All
cases: ``docs/internals/protocol/eviction.md``.

Rules: R3, write; R9, delete; R12, stable; R45, eviction; R46, absent members;
R47, pages.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TypeAlias

from twisted_kvs.core.causality import VersionVector, join, leq
from twisted_kvs.core.crdt.contents import is_paged
from twisted_kvs.core.crdt.heads import trees_of
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.freed import may_free, pack_freed, unpack_freed
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.values import EMPTIED, merges
from twisted_kvs.core.versions import (
    SEAL_TS,
    Evicted,
    Load,
    Outline,
    Outlines,
    Version,
    count_siblings,
    has_crdt,
    stands_for,
    visible,
    winner,
)

_Removal: TypeAlias = tuple[tuple[str, bytes | None, int], int, Evicted]
"""A write that removes a value, its timestamp, and the versions that it names."""


def evict(
    replica: Replica, shown: Sequence[Outline], stable: VersionVector
) -> list[Version]:
    """
    Evict keys, and return the new versions.

    A key is left out if its eviction might replace a write that the replica lacks, or
    let a concurrent write bring back only a part of its value.

    :param shown: the winners of different keys in the applied state.
    :param stable: the writes that every member has.
    """
    safe = [won for won in shown if not _may_return_in_part(replica, won)]
    return _remove(replica, [_eviction(replica, won, stable) for won in safe])


def _may_return_in_part(replica: Replica, shown: Outline) -> bool:
    """
    Return whether a concurrent write could bring back only a part of a value.  That can
    happen while its pages are moving from one tree of pages to another.
    """
    if not is_paged(shown.value):
        return False
    with suppress(ValueDamaged):
        trees = trees_of(State.of(replica.antichains.values.load(shown).value).items)
        return len(trees) > 1 and not replica.is_stable(shown.key)
    return False


def free_expired(replica: Replica, keys: list[str], passed_us: int) -> list[Version]:
    """
    Free the bytes of plain values that expired by ``passed_us``; return the new
    versions.

    A value with siblings stays, because the write would replace the siblings, too.
    """
    removals: list[_Removal] = []
    replica.antichains.prepare(keys)
    load = replica.antichains.values.load
    for siblings in map(replica.antichains.applied, keys):
        won = visible(siblings, load=load) if count_siblings(siblings) == 1 else None
        if not won or merges(won.value) or not won.is_over(passed_us):
            continue
        if (won := load(won)).value and may_free(won.value):
            write = won.key, pack_freed(won.value, won.expires), EMPTIED
            removals.append((write, won.ts, _evicted_versions(siblings)))
    return _remove(replica, removals)


def empty_head(replica: Replica, key: str) -> list[Version]:
    """Delete a collection whose pages are all gone; a concurrent addition stays."""
    siblings = replica.antichains.values.whole(replica.antichains.applied(key))
    if won := visible(siblings):
        (draft := replica.editor.begin(siblings, won.ts)).empty()
        write = key, draft.close(), draft.state.expires
        return _remove(replica, [(write, won.ts, ())])
    return []


def seal(replica: Replica, keys: list[str]) -> list[Version]:
    """
    Write seals (final tombstones) at once, also while the replica lacks writes.
    """
    return _remove(replica, [((key, None, 0), SEAL_TS, ()) for key in keys])


def _remove(replica: Replica, removals: list[_Removal]) -> list[Version]:
    """Write removals, except those that would replace a write that is missing here."""
    if removals and replica.may_seal:
        return replica.put_dated(removals)
    versions = []
    for write, ts, evicted in removals:
        past, vv = replica.replaced([write[0]]), replica.applied.vv
        # Skip a write that would replace missing writes.  It would get the second
        # actor (see ``records/writers.py``), and so come after the past of that actor's
        # last write.
        if leq(past, vv) or leq(replica.writers.second.upto, join(past, vv)):
            versions += replica.put_dated([(write, ts, evicted)])
    return versions


def _eviction(replica: Replica, shown: Outline, stable: VersionVector) -> _Removal:
    key, ts_below = shown.key, max(shown.ts - 1, 0)
    siblings = replica.antichains.applied(key)
    if has_crdt(siblings):
        value = replica.editor.forgetting(replica.antichains.values.load(shown))
        return (key, value, EMPTIED), ts_below, ()
    # Write a seal (a final tombstone) at once if every member has the value: no older
    # write can still arrive.
    if len(siblings) == 1 and leq(shown.upto, stable):
        return (key, None, EMPTIED), SEAL_TS, ()
    return (key, None, 0), ts_below, _evicted_versions(siblings)


def _evicted_versions(siblings: Outlines) -> Evicted:
    return tuple(sorted({one for v in siblings for one in stands_for(v, siblings)}))


def is_evicting(version: Outline, load: Load) -> bool:
    """
    Return whether an eviction has written a version.

    The seal of an eviction has an expiry, unlike the seals of compaction.  The
    tombstone of an eviction names versions.  So does the tombstone that release 0.5.0
    wrote for an expired value, but that tombstone has the expiry ``EMPTIED``.
    """
    if version.value is None:
        is_marked = version.expires == EMPTIED
        return is_marked if version.is_seal else bool(version.evicted) and not is_marked
    with suppress(ValueDamaged):
        return (
            version.expires == EMPTIED
            and not State.of(load(version).value).history.seen
        )
    return False


def has_deferred_delete(value: bytes | None) -> bool:
    """Return whether a delete of a stored value would remove an evicted CRDT, too."""
    if merges(value):
        with suppress(ValueDamaged):
            return bool(State.of(value).history.deferred)
    return False


def winning_eviction(siblings: Outlines, load: Load) -> Outline | None:
    """
    Return the winner of a key that has only seals and evictions of plain values.

    The eviction of a CRDT must stay: without its ``History.generation``, a process
    could use an old writer id again.
    """
    won = None if has_crdt(siblings) else winner(siblings, load)
    if won is None or won.is_seal:
        return None
    return (
        won if all(one.is_seal or is_evicting(one, load) for one in siblings) else None
    )


def is_eviction(shown: Outline, removal: Version, wall_us: int) -> bool:
    """Return whether the removal of an unexpired value is an eviction, not a delete."""
    if removal.is_freed:
        return unpack_freed(removal.value or b"")[1] > wall_us
    return removal.is_seal or removal.ts == shown.ts - 1
