"""
Finds the writes that have lost a conflict, for the list that operators read.

Last writer wins hides a write without an error to any client.  When a key gets
siblings, ``Conflicts`` in ``operators/conflicts.py`` calls ``lost_versions`` for
whole values, and ``lost_items`` for fields and scores within a merged CRDT.  Changes
that merge, such as two increments, are no loss.

Rules: R5, winner; R21, batches; R31, renewals; R32, join.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from twisted_kvs.core.crdt.cells import LAGGING, PLAIN, STAMP_BYTES, TAG_BYTES, make_tag
from twisted_kvs.core.crdt.contents import ONLY, ValueKind, kind_of
from twisted_kvs.core.crdt.hyperloglog import is_hyperloglog
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.messages.losses import Loss, LostTo, What
from twisted_kvs.core.values import merges
from twisted_kvs.core.versions import (
    Load,
    Outline,
    Outlines,
    Version,
    has_crdt,
    needs_values,
    winner,
)

FIELD_BYTES_MAX = 200
"""Limit for the bytes of a field's name in a ``Loss``."""
ITEMS: dict[ValueKind, What] = {ValueKind.HASH: "field", ValueKind.ZSET: "score"}
"""The collections in which one write of an item can lose to another."""


def may_load(siblings: Outlines) -> bool:
    """Return whether it may take the values of siblings to find the losers."""
    lengths = {one.length for one in siblings}
    return len(lengths) < len(siblings) or has_crdt(siblings) or needs_values(siblings)


def lost_versions(siblings: Outlines, won: Outline, load: Load) -> Iterator[Loss]:
    """
    Yield the siblings that have lost a conflict entirely.  That includes a mere change
    of the TTL: it cannot be distinguished from the write whose value and timestamp it
    has.
    """
    writes = [v for v in siblings if not (v.is_seal or v.evicted or v.is_freed)]
    last = winner(tuple([v for v in siblings if not merges(v.value)]), load)
    dots = {write.dot for write in writes}
    shown_kind = kind_of(won.value or b"")
    for write in writes:
        kind = kind_of(write.value or b"")
        # A counter and a string are joined; see ``lost_items``.
        is_same_type = kind is shown_kind or (kind.is_string and shown_kind.is_string)
        lost_to: LostTo
        if not (is_same_type or write.is_over(0) or won.is_over(0)):
            rival, lost_to = won, "type"
        elif (
            last
            and last.dot in dots
            and not (merges(write.value) or _are_equal(write, last, load))
        ):
            rival, lost_to = last, "write" if last.value else "delete"
        elif (
            merges(won.value)
            and (text := _text_of(load(write), last))
            and _has_replaced(load(won), text)
        ):
            rival, lost_to = won, "delete" if won.is_over(0) else "write"
        else:
            continue
        has_expired = write.value and write.is_over(rival.ts)
        # Skip the losing siblings from a backup: a restore writes them under the actor
        # of their winner.
        if not (has_expired or write.actor == rival.actor):
            what: What = "write" if write.value else "delete"
            yield Loss(
                write.ts, write.key, what, "", lost_to, write.origin, rival.origin
            )


def _are_equal(one: Outline, other: Outline, load: Load) -> bool:
    if one.dot == other.dot:
        return True
    return one.length == other.length and load(one).value == load(other).value


def _text_of(write: Version, last: Outline | None) -> bytes | None:
    """
    Return the string that a version has set, if a merge treats it as a plain value:
    the version is the ``last`` plain one, or a SET of a CRDT.
    """
    if not merges(write.value):
        return write.value if last and write.dot == last.dot else None
    if not kind_of(write.value or b"").is_string:
        return None
    entry, *_ = State.of(write.value).cell(ONLY).entries or [b""]
    # An older entry is from an earlier version, which the rival may have replaced.
    is_own = int.from_bytes(entry[:STAMP_BYTES]) >= write.ts
    is_plain = entry[STAMP_BYTES:TAG_BYTES] in {PLAIN, LAGGING}
    return entry[TAG_BYTES:] if is_own and is_plain else None


def _has_replaced(won: Version, plain: bytes) -> bool:
    """
    Whether a plain value is missing from the CRDT that its siblings merge into.  The
    merge treats a plain value as overwritten by any later write.
    """
    entries = State.of(won.value).cell(ONLY).entries if merges(won.value) else None
    return entries is not None and plain not in [one[TAG_BYTES:] for one in entries]


def lost_items(
    key: str, joined: State, origin: Callable[[bytes], str]
) -> Iterator[Loss]:
    """
    Yield the writes that have lost within a joined string, hash, sorted set or page.

    :param origin: returns the node that made an entry of a cell.
    """
    what = ITEMS.get(joined.kind, "write")
    length = FIELD_BYTES_MAX if what == "field" else 0
    for name in filter(joined.has_cell, joined.items):
        cell = joined.cell(name)
        won, *others = cell.entries or [b""]
        losers = [e for e in others if _differ(e[TAG_BYTES:], won[TAG_BYTES:])]
        if cell.base(joined.kind) is None:
            # Increments cannot be added to a text.
            shares = cell.shares.items()
            losers += [make_tag(s.last, by) for by, s in shares if s.last > s.spent_at]
        field = name[:length].decode(errors="backslashreplace")
        for e in losers:
            ts = int.from_bytes(e[:STAMP_BYTES])
            yield Loss(ts, key, what, field, "write", origin(e), origin(won))


def _differ(one: bytes, other: bytes) -> bool:
    return one != other and not (is_hyperloglog(one) and is_hyperloglog(other))
