"""
The specification of a CRDT's TTL, in terms of the commands that made the value.

A version has the TTL that its commands have set, or else inherits its TTL.  Among
siblings, discard each TTL that another sibling has seen and changed.  The longest
remaining TTL wins.  A sibling contributes no TTL if it never got one, or if none of its
content survives the join.  A string that has lost to a later concurrent write does not
survive.

As in ``crdt_spec.py``, no code is shared with ``core/crdt``.

Rules: R31, renewals; R32, join; R33, changes of CRDTs;
R34, garbage collection in CRDTs; R47, pages.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from .crdt_spec import (
    NO_TTL,
    STRING,
    Bounds,
    ModelVersion,
    Ttl,
    is_plain,
    item_of,
    only_removes,
)
from .field_ttls import SETS_TTL
from .linearizability import Words
from .oracle import Write, covered, shown_of


def plain_ttl(write: Write) -> Ttl:
    """
    Return a plain value's TTL.  It is identified by timestamp and expiry, so renewals
    that share both give equal ``Ttl`` objects.
    """
    return Ttl(write.expires, write.ts, write)


def joined_siblings(siblings: Sequence[ModelVersion]) -> list[ModelVersion]:
    """
    Return the siblings that are joined: all CRDT versions, and the winner among the
    plain values.  Seals, which have a negative timestamp, are left out.
    """
    winner = shown_of([model.write for model in siblings if is_plain(model.write)])
    return [
        model
        for model in siblings
        if model.write is winner or (model.write.ts >= 0 and not is_plain(model.write))
    ]


def allowed_ttls(
    siblings: Sequence[ModelVersion],
    bounds: Bounds,
    ignored: Collection[Write] = (),
    lingering: Collection[ModelVersion] = (),
    *,
    may_prune: bool = False,
) -> set[Ttl]:
    """
    Return the TTLs that a CRDT with these siblings may have; several only after a
    fault.

    :param ignored: writes that a merge may ignore as too old.
    :param lingering: siblings whose TTL may apply although their items are gone.
    :param may_prune: whether the increments of old writers may be summed into one.
    """
    joined = joined_siblings(siblings)
    if len(joined) < 2:
        return set(joined[0].ttls) if joined else {NO_TTL}
    items = {effect.item for effect in bounds.may}
    may_apply = [one for one in joined if items & _items_of(one) or one in lingering]
    if any(one.is_crdt_string for one in joined):
        increments = {effect for effect in bounds.may if effect.is_incr}
        if may_prune and increments:
            increments |= {e for one in joined for e in one.live if e.is_incr}
        shown = increments.union(bounds.winners(STRING))
        may_apply = [one for one in may_apply if shown & (one.live | one.unsure)]
    must_apply = [one for one in may_apply if _certainly_survives(one, bounds)]
    candidates = {
        ttl
        for one in may_apply
        for ttl in one.ttls - {NO_TTL}
        if not any(_has_changed(other, ttl, one) for other in must_apply)
    }
    minimums = [
        min(map(_expiry, one.ttls))
        for one in must_apply
        if NO_TTL not in one.ttls
        and one.write not in ignored
        and not any(
            ttl.origin in ignored or _may_have_changed(other, ttl)
            for other in may_apply
            for ttl in one.ttls
            if other is not one
        )
    ]
    if not minimums:
        return candidates | {NO_TTL}
    return {ttl for ttl in candidates if _expiry(ttl) >= max(minimums)}


def _items_of(sibling: ModelVersion) -> set[str]:
    return {effect.item for effect in sibling.live | sibling.unsure}


def _certainly_survives(sibling: ModelVersion, bounds: Bounds) -> bool:
    """
    Return whether some content of a sibling certainly survives the join.  Only then
    must its TTL apply.
    """
    # Of concurrent writes of a string, only the later one is shown.
    return any(
        effect.item or effect.is_incr or bounds.winners(STRING) == [effect]
        for effect in sibling.live & bounds.must
    )


def _has_changed(other: ModelVersion, ttl: Ttl, owner: ModelVersion) -> bool:
    """Return whether ``other`` has certainly seen and changed its sibling's TTL."""
    # Joins may have led each of two siblings to drop the TTL of the other one.
    is_mutual = any(_may_have_changed(owner, own) for own in other.ttls - {NO_TTL})
    return _has_seen(other, ttl) and ttl not in other.ttls and not is_mutual


def _has_seen(other: ModelVersion, ttl: Ttl) -> bool:
    """Return whether ``other`` has seen ``ttl``, or a later renewal of its value."""
    # Also accept a later write of the same value.  A renewal cannot replace a value
    # whose past has a write that the node lacks, so it is dated just after it.
    renewed = ttl.origin
    return ttl in other.ttls_seen or (
        renewed is not None
        and is_plain(renewed)
        and any(
            seen.origin.value == renewed.value and seen.origin.ts > renewed.ts
            for seen in other.ttls_seen
            if seen.origin is not None
        )
    )


def _may_have_changed(other: ModelVersion, ttl: Ttl) -> bool:
    if other.ttls == {ttl} or is_plain(other.write):
        return False
    # Look at the past, too: the past of a SET or DEL can have writes that its client
    # has seen, but that its node has not received.
    is_after = ttl.origin is not None and covered(ttl.origin, other.write.past)
    return is_after or _has_seen(other, ttl)


def _expiry(ttl: Ttl) -> float:
    return ttl.expires or math.inf


def has_expired(ttls: Iterable[Ttl], wall_us: int) -> bool:
    """Return whether a CRDT with one of these TTLs may have expired."""
    return any(0 < ttl.expires <= wall_us for ttl in ttls)


class BeforeCommands(NamedTuple):
    """The allowed TTLs and content of a CRDT before a node runs commands on it."""

    ttls: set[Ttl]
    bounds: Bounds
    keeps_head: bool = False
    """Whether the node may lack pages of the collection.  It then keeps the head, the
    version under the key itself, even if it sees no items."""
    has_field_ttls: bool = False
    """Whether the hash may be left with only expired fields, and so without a TTL."""


def ttls_after(
    commands: Sequence[Words], before: BeforeCommands, write: Write, wall_us: int
) -> set[Ttl]:
    """Return the allowed TTLs after ``commands``, which made ``write``."""
    ttls, lingers = before.ttls, before.keeps_head
    must, may = ({effect.item for effect in effects} for effects in before.bounds)
    for words in commands:
        name, item = words[0], item_of(words)
        if name == "PEXPIRE":
            ttls = {Ttl(wall_us + 1000 * int(words[2]), write.dot, write)}
        elif name == "DEL":
            must, may, lingers = set(), set(), False
        elif only_removes(words):
            must, may = must - {item}, may - {item}
            ttls = ttls | {NO_TTL} if before.has_field_ttls and not must else ttls
        elif name != SETS_TTL:
            if name == "SET":
                ttls = {Ttl(0, write.dot, write)}
            elif not must:
                # A value that begins anew has no TTL.
                ttls = {NO_TTL} | (ttls if may or lingers else set())
            must, may = must | {item}, may | {item}
    return ttls
