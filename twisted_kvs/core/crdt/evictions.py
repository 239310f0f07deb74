"""
What a key remembers of its evicted CRDTs, until every member has the eviction.

An eviction is written as an empty CRDT whose history has seen no write.  So it removes
no item from a concurrent version.  But it carries a deferred delete
(``History.deferred``): the empty state that a delete would have written instead.  The
next versions of the key inherit that state.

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
    """Empty the state of a value; return the deferred delete for its eviction."""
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
    # This keeps the totals of increments, but no content.
    for name in state.records():
        cell = state.cell(name)
        cell.shares = {w: share for w, share in cell.shares.items() if w not in newest}
        delete.store(name, cell)
    return [delete.pack()]


def apply_deferred(emptied: State) -> None:
    """Make a state without items also remove the items evicted from its key."""
    history = emptied.history
    if history.deferred:
        joined = _join_with_deletes(emptied, history.deferred).history
        history.seen, history.horizon = joined.seen, joined.horizon
        history.lanes, history.removed = joined.lanes, joined.removed
        history.leaving, history.sweep, history.deferred = {}, None, []


def left_out_by_eviction(siblings: Sequence[Dated]) -> set[int]:
    """
    Return the indexes of the siblings that a join leaves out.

    A sibling is left out if it adds nothing to an evicted value, and the evicting side
    has written the key later or created it anew.  Otherwise a mere TTL renewal could
    undo a write or removal that the eviction has forgotten.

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
    if evicting.items and state.history.deferred:
        return False  # Else two siblings could leave each other out.
    deletes = map(State.of, evicting.history.deferred)
    return any(delete.history.born != state.history.born for delete in deletes)


def _is_needed(seen: dict[bytes, int], kept_seen: list[dict[bytes, int]]) -> bool:
    """
    Whether the ``kept_seen`` siblings include copies of the same value, and each copy
    lacks a TTL change or removal that is in ``seen``.
    """
    copies = [other for other in kept_seen if not other.keys().isdisjoint(seen)]
    return bool(copies) and all(
        any(stamp > other.get(writer, 0) for writer, stamp in seen.items())
        for other in copies
    )


def _join_with_deletes(state: State, deferred: list[bytes]) -> State:
    return join_states(state.kind, [state, *map(State.of, deferred)])
