"""
The TTLs of hash fields: how to read them from a stored value, and how to merge them.

A TTL is part of its field's ``Cell``, and names the write for which it was set.  So it
ends with that write: a concurrent ``HSET`` of the field gives a value without a TTL.

Expiry is not a removal.  A field may expire on one side of a partition while the other
side renews it in time, with ``HEXPIRE`` or ``HPERSIST``.  A removal would undo that
renewal.  So an expired cell stays intact, and the merge shows its field again.
``test_expiry_is_no_removal`` in ``protocol/test_field_ttls.py`` plays that.

``join.py`` calls ``remove_overtaken``, ``join_ttls`` and ``stays_expired`` as it merges
the cells of a field.  ``cells.py`` explains tags and shares.

Rule: R63, TTLs of fields.
"""

from __future__ import annotations

from functools import lru_cache
from itertools import filterfalse
from typing import NamedTuple

from msgspec.msgpack import Decoder
from msgspec.structs import replace

from .cells import PRUNED, STAMP_BYTES, TAG_BYTES, Cell, make_tag
from .contents import Expiries, Items, has_field_ttls, unpack_content
from .state import History, State, surviving_writes

_decode_expiries = Decoder(Expiries | History).decode


@lru_cache(maxsize=2)
def read_only(value: bytes) -> State:
    """
    Decode a value, with a cache, because a command asks about it several times.  Do not
    modify the result.
    """
    return State.of(value)


def key_expiry(value: bytes | None, expires: int) -> int:
    """
    Return the end of a key's own TTL, given its version's value and expiry.

    The two differ only for a hash: its version also expires with its last field.
    """
    return read_only(value).key_expires if value and has_field_ttls(value) else expires


def expiries_of(value: bytes) -> Expiries:
    """
    Return when the fields of a hash without pages expire, even if that has passed.
    """
    if not has_field_ttls(value):
        return {}
    sent = _decode_expiries(unpack_content(value)[1])
    return sent if isinstance(sent, dict) else read_only(value).expiries()


def unexpired(value: bytes, wall_us: int) -> Items:
    """Return the fields that a stored hash without pages shows at a time."""
    return read_only(value).unexpired(wall_us)


class Side(NamedTuple):
    """What a sibling's cell had before a join changed it."""

    history: History
    ttls: list[bytes]
    holding: list[bytes]
    """The TTLs of the write that the cell showed."""
    shares: set[tuple[bytes, int]]
    """The writer and the first stamp of each share that had unremoved increments."""

    @classmethod
    def of(cls, cell: Cell, history: History) -> Side:
        return cls(history, cell.ttls, cell.holding(), _shares_left(cell))


def _shares_left(cell: Cell) -> set[tuple[bytes, int]]:
    return {(w, s.began) for w, s in cell.shares.items() if s.last > s.spent_at}


def stays_expired(name: bytes, joined: Cell, siblings: tuple[State, State]) -> bool:
    """
    Return whether a sibling has an expired field among its tombstones, and the join has
    not renewed it.  The field must then stay a tombstone.  As an item it might stay for
    ever, because the store's index of expiries would not ask for another write.
    """
    return any(
        one.has_expired(name) and one.cell(name).expires() >= joined.expires()
        for one in siblings
    )


def remove_overtaken(cells: tuple[Cell, Cell], one: History, other: History) -> None:
    """
    Before a join, remove a field from a sibling if the other sibling has incremented or
    written it after its expiry.  Otherwise the new value would include the old count.

    This can happen even after all nodes had the old count.  One node seals the expired
    field and writes it anew, while another writes the hash that still has the count.
    """
    first, second = cells
    removed_at = (
        _overtaken_at(first, one, second, other),
        _overtaken_at(second, other, first, one),
    )
    for cell, stamp in zip(cells, removed_at, strict=True):
        if stamp is not None:
            cell.remove(stamp)


def _overtaken_at(
    cell: Cell, history: History, rival: Cell, rival_history: History
) -> int | None:
    """Return the expiry of a cell if ``rival`` has changed the field after it."""
    if _has_late_write(cell, history, rival, rival_history):
        return cell.expires()
    # If the rival has removed the write that is shown, a hidden one takes its place.
    left = sorted(surviving_writes(cell, rival, rival_history), reverse=True)
    for shown in cell, replace(cell, entries=left or cell.entries):
        if _has_late_increment(shown, history, rival, rival_history):
            return shown.expires()
    return None


def _has_late_write(
    cell: Cell, history: History, other: Cell, other_history: History
) -> bool:
    """Return whether ``other`` has a write from after the expiry of a count."""
    if not (shares := _shares_left(cell)):
        return False
    if shares & _shares_left(other) and all(map(other_history.has_seen, cell.ttls)):
        # An earlier join has kept the count beside the write: it knew of a renewal.
        return False
    # The write came before its own expiry, even if its writer's clock was ahead.
    return any(
        min(int.from_bytes(entry[:STAMP_BYTES]), other.expires() - 1) >= cell.expires()
        for entry in filterfalse(history.has_seen, other.entries)
    )


def _has_late_increment(
    cell: Cell, history: History, other: Cell, other_history: History
) -> bool:
    """
    Return whether ``other`` has an increment from after the expiry of ``cell``.

    :param history: the history of the sibling with ``cell``.
    """
    unseen = [
        share
        for writer, share in other.shares.items()
        if share.last > share.spent_at
        and not history.has_seen(make_tag(share.last, writer))
    ]
    # ``other`` cannot have renewed a winning write that it has never seen.
    shown = cell.entries[:1] if cell.entries > other.entries else []
    is_unknown = not all(map(other_history.has_seen, shown))
    if is_unknown or all(map(history.has_seen, other.holding())):
        # The increments came before the other's own expiry, whatever their stamps are.
        stamps = [min(share.last, other.expires() - 1) for share in unseen]
        return any(stamp >= cell.expires() for stamp in stamps)
    # The other sibling has set a TTL.  That is a renewal, unless its counter is new.
    beginnings = [began for _, began in _shares_left(other)]
    return not other.entries and min(beginnings, default=0) >= cell.expires()


def join_ttls(joined: Cell, one: Side, other: Side) -> list[bytes]:
    """
    Return the TTLs of a joined cell: those that no sibling has seen and changed, and
    whose writes are left.
    """
    if not joined.entries:
        # Only increments are left, so ignore the TTL of a sibling with none of them.
        left = _shares_left(joined)
        counting = [side for side in (one, other) if side.shares & left]
        # Every sibling has the increments of ``PRUNED``, although it may still list
        # them by writer.
        if len(counting) == 1 and PRUNED not in dict(left):
            return counting[0].holding
    kept = {
        ttl
        for own, rival in ((one, other), (other, one))
        for ttl in own.ttls
        if ttl in rival.ttls or not rival.history.has_seen(ttl)
    }
    writes = tuple(entry[:TAG_BYTES] for entry in joined.entries)
    return sorted(ttl for ttl in kept if ttl.startswith(writes or b"", TAG_BYTES))
