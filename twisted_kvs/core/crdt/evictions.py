"""
What a key remembers of its evicted CRDTs, until every member has the eviction (R45).

An eviction has seen nothing, so it removes no item from a concurrent version.  But it
carries a *deferred delete*: the emptied state that a delete in its place would have
written.  The next versions of the key inherit that.

Rule: R45, eviction.
"""

from __future__ import annotations

from collections.abc import Sequence

from .join import Dated, join_states
from .state import History, State

DEFERRING_PROTOCOL = 9
"""From this agreed protocol version on, evictions carry a deferred delete."""
DEFERRED_BYTES_MAX = 64 * 1024
"""A deferred delete of this size takes in no further eviction.  It grows with each one
while a member is away, and that member has the oldest value."""


def defer_delete(state: State, stamp: int) -> list[bytes]:
    """Empty the state of a value; return the deferred delete for its eviction."""
    old = state.history
    if sum(map(len, old.deferred)) >= DEFERRED_BYTES_MAX:
        return old.deferred
    state.clear(stamp)
    apply_deferred(state)
    bare = History(seen=old.seen, horizon=old.horizon, lanes=old.lanes)
    delete = State(state.kind, {}, {}, bare)
    # This keeps the totals of increments, but no content.
    for name in state.records():
        delete.store(name, state.cell(name))
    return [delete.pack()]


def apply_deferred(emptied: State) -> None:
    """Let a state without items also remove what was evicted from its key."""
    own = emptied.history
    if own.deferred:
        joined = _after(emptied, own.deferred).history
        own.seen, own.horizon, own.lanes = joined.seen, joined.horizon, joined.lanes
        own.removed, own.leaving, own.sweep = joined.removed, {}, None
        own.deferred = []


def overtaken(siblings: Sequence[Dated]) -> set[int]:
    """
    Return the indexes of the siblings that a join leaves out: they add nothing to an
    evicted value, and the evicting side has written the key later.  So a renewal undoes
    no write or removal that the eviction has forgotten.

    :raises ValueDamaged: if one cannot be decoded.
    """
    states = [State.of(*sibling) for sibling in siblings]
    alive = {at: state for at, state in enumerate(states) if state.items}
    found = {
        at
        for later, evicting in zip(siblings, states, strict=True)
        if (deferred := evicting.history.deferred)
        for at, state in alive.items()
        if siblings[at].ts < later.ts and not _after(state, deferred).items
    }
    # If another sibling keeps the value, their TTLs and removals still count.
    kept = {writer for at in alive.keys() - found for writer in alive[at].history.seen}
    return {at for at in found if kept.isdisjoint(alive[at].history.seen)}


def _after(state: State, deferred: list[bytes]) -> State:
    return join_states(state.kind, [state, *map(State.of, deferred)])
