"""
Lets a client delete a hash, set or other CRDT that this node has already evicted.

Take a login session, the hash ``k = {user: ann}``, during a partition.  Side A is full
and evicts it.  On side B Ann is still active, so B renews the hash.  After the heal:

1. If that is all, Ann must stay logged in: A only wanted the space.
2. If Ann has also logged out on side A, with ``DEL k``, the hash must be gone.

A merge removes an item only if the side without it has seen it.  So for case 1, an
eviction is written as an empty hash that claims to have seen nothing.  But then the
``DEL`` of case 2 has seen nothing either, and B's copy would log Ann in again.

So the eviction also stores the delete that it could have been: no content, only which
writes the hash had seen.  This is the deferred delete, in ``History.deferred``.  It
removes nothing unless a client on side A changes the key.  Later versions of the key
inherit it, and a write drops it once every member has the eviction.

* ``CrdtEditor.forgetting`` makes it with ``defer_delete``, when a key is evicted.
* ``Draft.replace`` puts it into effect with ``apply_deferred``, when a client deletes
  or overwrites the key.
* The merge in ``core/versions.py`` uses it in ``left_out_by_eviction``, if A has
  written the key and B has only renewed it.

Case 1 is ``test_renewed_on_both_sides`` in ``eviction/test_deferred_deletes.py``.
``test_each_command`` in ``eviction/test_deletes.py`` plays case 2 for each type.
All cases: ``docs/internals/protocol/eviction.md``.

Rule: R45, eviction.
"""

from __future__ import annotations

from collections.abc import Sequence

from .join import Dated, join_states
from .sequences.lanes import writer_of_lane
from .state import History, State

WRITERS_MAX = 64
"""A deferred delete keeps at most this many writers, the oldest ones.  While a member
is away, each eviction adds a writer.  The oldest writers matter most, because that
member has the oldest value."""


def defer_delete(state: State, stamp: int) -> list[bytes]:
    """
    Return the encoded deferred delete for the eviction of a value.

    It includes the deferred deletes of earlier evictions of the key.  Here the hash has
    one write, with the timestamp 100.  The eviction has seen nothing until a ``DEL``:

    >>> from .contents import ValueKind
    >>> old = State(ValueKind.HASH, {}, {}, History(seen={b"writer-A": 100}))
    >>> old.show(b"user", b"ann", (100).to_bytes(8) + b"writer-A")
    >>> evicted = State(old.kind, {}, {}, History(deferred=defer_delete(old, 100)))
    >>> evicted.history.seen, len(evicted.history.deferred)
    ({}, 1)
    >>> apply_deferred(evicted)  # DEL k
    >>> evicted.history.seen, len(evicted.history.deferred)
    ({b'writer-A': 100}, 0)

    :param state: the value; this function empties it.
    :param stamp: the timestamp of the delete.
    """
    history = state.history
    state.clear(stamp)
    apply_deferred(state)
    newest = set(sorted(history.seen, key=history.seen.__getitem__)[WRITERS_MAX:])
    lanes = history.lanes.items()
    kept_history = History(
        seen={w: n for w, n in history.seen.items() if w not in newest},
        horizon=history.horizon,
        lanes={a: n for a, n in lanes if writer_of_lane(a) not in newest},
        born=history.born,
    )
    delete = State(state.kind, {}, {}, kept_history)
    # Keep each writer's total of increments.  A delete must record what it has removed,
    # so that only the increments that the other side adds later survive the merge.
    for name in state.records():
        cell = state.cell(name)
        cell.shares = {w: share for w, share in cell.shares.items() if w not in newest}
        delete.store(name, cell)
    return [delete.pack()]


def apply_deferred(emptied: State) -> None:
    """
    Turn the result of a ``DEL`` or an overwrite into one that has seen the evicted
    items, so that a merge removes them from other replicas, too (case 2).
    """
    history = emptied.history
    if history.deferred:
        joined = _join_with_deletes(emptied, history.deferred).history
        history.seen, history.horizon = joined.seen, joined.horizon
        history.lanes, history.removed = joined.lanes, joined.removed
        history.leaving, history.sweep, history.deferred = {}, None, []


def left_out_by_eviction(siblings: Sequence[Dated]) -> set[int]:
    """
    Return the indexes of the concurrent versions that a merge must ignore.

    Side A runs ``DEL k`` and ``HSET k guest 1``, and then evicts the new hash.  The
    eviction has seen nothing, so B's renewed ``{user: ann}`` would survive the merge,
    although Ann has logged out.  So a version is ignored if both of these hold:

    * It has nothing new: A's deferred delete would remove all its items.
    * A has done more than evict: its write is later, or it has created the key anew.

    :raises ValueDamaged: if a sibling cannot be decoded.
    """
    states = [State.of(*sibling) for sibling in siblings]
    nonempty = {at: state for at, state in enumerate(states) if state.items}
    ignored = {
        at
        for later, evicting in zip(siblings, states, strict=True)
        if (deferred := evicting.history.deferred)
        for at, state in nonempty.items()
        if siblings[at].ts < later.ts or _is_replaced(state, evicting)
        if not _join_with_deletes(state, deferred).items
    }
    kept = [nonempty[at].history.seen for at in nonempty.keys() - ignored]
    return {at for at in ignored if not _is_needed(nonempty[at].history.seen, kept)}


def _is_replaced(state: State, evicting: State) -> bool:
    """
    Return whether the evicting side has evicted another value than ``state``: one
    that was created at another time (``History.born``), as after a ``DEL``.
    """
    if evicting.items and state.history.deferred:
        return False  # Else two siblings could leave each other out.
    deletes = map(State.of, evicting.history.deferred)
    return any(delete.history.born != state.history.born for delete in deletes)


def _is_needed(seen: dict[bytes, int], kept_seen: list[dict[bytes, int]]) -> bool:
    """
    Whether a version must be merged after all, because a third side keeps its value.

    The value then survives anyway.  If only this version has its latest TTL or removal
    of an item, ignoring it would lose that change.

    :param seen: the changes that this version has seen.
    :param kept_seen: the same for each version that is not ignored.
    """
    copies = [other for other in kept_seen if not other.keys().isdisjoint(seen)]
    return bool(copies) and all(
        any(stamp > other.get(writer, 0) for writer, stamp in seen.items())
        for other in copies
    )


def _join_with_deletes(state: State, deferred: list[bytes]) -> State:
    return join_states(state.kind, [state, *map(State.of, deferred)])
