"""
Lets one atomic write replace many large hashes without holding them.

The delete or overwrite of a CRDT must record which changes it has seen, so it has to
decode the old value.  An HTTP batch deletes 500 hashes with one field of 4 MB each.
Its versions must be created in one turn of the event loop, which would load 2 GB.

But such a write needs only the history of the old value, and its increments.  It
removes the contents unseen.  So the node loads each hash beforehand, in a turn of its
own, and keeps its *remains*: siblings of a few hundred bytes, whose replacement merges
like that of the real ones.  Remains must never be shown or stored.

``LongValues.remains`` caches them, and ``requests/write/replaced_values.py`` prepares
those of a batch.  ``tests.unit.core.replica.test_remains`` compares both replacements.

Rules: R33, changes of CRDTs; R64, bounded transactions.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import cast

from msgspec.structs import replace

from twisted_kvs.core.crdt.cells import TAG_BYTES, pack_cell, unpack_cell
from twisted_kvs.core.crdt.contents import is_paged
from twisted_kvs.core.crdt.state import State, needs_tombstone
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.values import merges
from twisted_kvs.core.versions import (
    SEAL_TS,
    Antichain,
    Load,
    Outline,
    Outlines,
    Version,
    has_crdt,
    needs_values,
    unread_bytes,
    winner,
    with_value,
)

_NO_CONTENT = b'""'
"""Takes the place of each content; it is also a valid plain value."""
_NAME_BYTES_MAX = 200


def needs_loading(siblings: Outlines) -> bool:
    """Return whether ``remains_of`` loads a value."""
    return bool(unread_bytes(siblings)) and (
        has_crdt(siblings) or needs_values(siblings)
    )


def remains_of(siblings: Outlines, load: Load) -> Antichain:
    """
    Return as many siblings, with the same winner, but without long contents.  The
    losers become seals, which change no winner.
    """
    if not unread_bytes(siblings):
        return cast(Antichain, siblings)
    won = winner(siblings, load)
    assert won is not None
    losers = [
        replace(with_value(one, None), ts=SEAL_TS, expires=0, evicted=())
        for one in siblings
        if one.dot != won.dot
    ]
    # Keep the number of siblings: the editor drops history only from a lone version.
    return _without_contents(won, load), *losers[: len(siblings) - 1]


def _without_contents(won: Outline, load: Load) -> Version:
    if won.value is None or won.is_freed or is_paged(won.value):
        return load(won)
    if not merges(won.value):
        return with_value(won, _NO_CONTENT)
    version = load(won)
    with suppress(ValueDamaged):
        if merges(version.value):
            state = State.of(version.value, version.ts, version.expires)
            _drop_contents(state)
            return replace(version, value=state.pack())
    return version


def _drop_contents(state: State) -> None:
    """
    Drop all items that leave nothing behind when they are removed.  A few stay, so that
    the value still exists, and its first and last field expire as before.
    """
    # The tags tell whether a repeated request removes what it has added itself.
    needs_tags = bool(state.history.pushes) and state.kind.is_collection
    expiries = state.expiries()
    first, last = (
        end(expiries, key=expiries.__getitem__, default=b"") for end in (min, max)
    )
    ends = (
        first,
        last,
        next((name for name in state.marks if name not in expiries), b""),
    )
    marks: dict[bytes, bytes] = {}
    for name, mark in state.marks.items():
        is_cell, has_shares = len(mark) > TAG_BYTES, False
        if not (needs_tags or name in ends or (is_cell and needs_tombstone(mark))):
            continue
        if is_cell:
            cell = unpack_cell(mark)
            cell.entries = [one[:TAG_BYTES] + _NO_CONTENT for one in cell.entries]
            mark, has_shares = pack_cell(cell), bool(cell.shares)
        is_kept = has_shares or len(name) <= _NAME_BYTES_MAX
        marks[name if is_kept else hashlib.sha256(name).digest()] = mark
    state.items, state.marks = dict.fromkeys(marks, _NO_CONTENT), marks
    state.measure()
