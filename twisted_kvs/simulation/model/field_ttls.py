"""
The specification of the TTLs of hash fields, in terms of the commands that ran.

Expiry is no removal, so the effects of an expired field stay live.  The field may be
missing only if a TTL that holds for it has ended.  As in ``crdt_spec.py``, no code is
shared with ``core/crdt``.

Rule: R63, TTLs of fields.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache

from .crdt_spec import Bounds, Effect, FieldTtl, ModelVersion, number_in
from .linearizability import Words

SETS_TTL = "TTL"
"""The command ``TTL key field expiry`` of the model; the expiry of HPERSIST is inf."""
TTL_COMMANDS = frozenset({"HPEXPIRE", "HPEXPIREAT", "HPERSIST", "HSETEX"})


def expiry_in(words: Words, wall_us: int) -> float:
    """Return the expiry time that one of ``TTL_COMMANDS`` gives its only field."""
    if words[0] == "HPERSIST":
        return math.inf
    ms = int(words[3 if words[0] == "HSETEX" else 2])
    return 1000 * (ms if words[0] == "HPEXPIREAT" else wall_us // 1000 + ms)


def simplified(
    replies: Iterable[tuple[Words, object]], timed: Iterable[str], wall_us: int
) -> Iterator[Words]:
    """
    Yield what the commands of a hash have done, as commands of the model.

    :param timed: the fields that have ever had a TTL.
    """
    for words, reply in replies:
        name, key = words[:2]
        if name in TTL_COMMANDS:
            item = words[-2 if name == "HSETEX" else -1]
            if name == "HSETEX":
                yield "HSET", key, item, words[-1]
            if reply in (1, [1]):
                yield SETS_TTL, key, item, str(expiry_in(words, wall_us))
            elif reply == [2]:
                yield "HDEL", key, item
        elif not (name == "PEXPIRE" and reply == 0):
            if name == "HINCRBY" and words[2] in timed and reply == number_in(words):
                # The command has found the field expired, and so removes its old value.
                yield "HDEL", key, words[2]
            yield words


def set_ttl(model: ModelVersion, item: str, expires: float) -> None:
    """Record that a version changes the TTL of a field."""
    seen = {effect for effect in model.added if effect.item == item}
    replaced = {ttl for ttl in model.field_ttls if ttl.item == item}
    ttl = FieldTtl(item, expires, model.write, seen, seen - model.removed, replaced)
    model.field_ttls.add(ttl)


def _current(ttls: set[FieldTtl]) -> set[FieldTtl]:
    return ttls.difference(*[ttl.replaced for ttl in ttls])


@lru_cache(maxsize=512)
def _current_in(model: ModelVersion) -> set[FieldTtl]:
    return _current(model.field_ttls)


def _is_renewed_everywhere(
    ttl: FieldTtl, late: Effect, models: set[ModelVersion]
) -> bool:
    """Return whether a TTL was changed in time, and no other side has built on it."""
    return any(
        late not in renewal.seen
        and all(
            other in model.sources or renewal in other.field_ttls
            for other in models
            if ttl in other.field_ttls
        )
        for model in models
        for renewal in model.field_ttls
        if renewal.origin is model.write and ttl in renewal.replaced
    )


def _of_third_sides(
    ttl: FieldTtl, late: Effect, models: set[ModelVersion]
) -> set[Effect]:
    """Return the increments that may be joined with a TTL before ``late`` comes."""
    seen = set.intersection(*[model.added for model in models if late in model.added])
    return {
        effect
        for model in models
        if late not in model.added
        for effect in model.live - seen
        if effect.is_incr and effect.item == ttl.item and effect.origin.ts < ttl.expires
    }


def _overtaken(models: set[ModelVersion], ttls: set[FieldTtl]) -> set[Effect]:
    """Return the effects whose field another side has changed after its expiry."""
    effects = set[Effect]()
    changes = {effect for model in models for effect in model.added}
    for model in models:
        unseen = changes - model.added if model.field_ttls else set()
        for ttl in _current_in(model) if unseen else ():
            is_counted = any(e.is_incr and e.item == ttl.item for e in model.live)
            for late in unseen:
                is_late = late.item == ttl.item and late.latest_us >= ttl.expires
                if not is_late or _is_renewed_everywhere(ttl, late, models):
                    continue
                counted = _of_third_sides(ttl, late, models)
                if late.is_incr or is_counted or counted:
                    renewals = [
                        t for t in ttls if late in t.heirs and ttl in t.replaced
                    ]
                    kept = {e for t in renewals for e in t.effects} - late.removed
                    lost = (model.live | counted) - kept
                    effects |= {e for e in lost if e.item == ttl.item}
    return effects


def after_late_changes(known: Sequence[ModelVersion], bounds: Bounds) -> Bounds:
    """
    Return the bounds without the effects that a late change may, or must, remove.

    A field counts as removed if another side has incremented it after its expiry,
    without renewing its TTL.  So does a field with increments that another side has
    written after its expiry.
    """
    ttls = {ttl for model in known for ttl in model.field_ttls}
    if not ttls:
        return bounds
    models = set(known).union(*[model.sources for model in known])
    overtaken, gone = _overtaken(models, ttls), set[Effect]()
    # With more siblings or TTLs, the order of the joins matters.
    for ttl in () if any(model.is_eviction for model in models) else ttls:
        others = {e for m in known for e in m.added - ttl.seen if e.item == ttl.item}
        is_late = [e.origin.ts >= ttl.expires for e in others] == [True]
        # A long step judges expiry by its start, and gets its timestamp at its end.
        is_late = is_late and others.isdisjoint(ttl.heirs)
        is_last = all(t in ttl.replaced for t in ttls - {ttl} if t.item == ttl.item)
        if is_late and is_last and others | ttl.effects <= bounds.must:
            gone |= ttl.effects & overtaken
    return Bounds(bounds.must - overtaken, bounds.may - gone)


@dataclass(frozen=True, slots=True)
class FieldExpiries:
    """Says when the fields of a hash may expire at a node."""

    known: set[FieldTtl]
    """The TTLs that the node has seen."""
    everywhere: Sequence[FieldTtl]
    effects: set[Effect]
    """All effects that the node has seen."""
    bounds: Bounds

    def allowed(self, item: str) -> set[float]:
        """Return the allowed expiry times of a field; inf if it may have no TTL."""
        must, may = ({e for e in part if e.item == item} for part in self.bounds)
        ttls = {ttl for ttl in self.known if ttl.item == item}
        winners = self.bounds.winners(item)
        if any(not (winners and effect.is_incr) for effect in may - must):
            return {math.inf, *[t.expires for t in self.everywhere if t.item == item]}
        if winners:
            # A TTL belongs to the write for which it was set.  Of the shown write's
            # TTLs that no sibling has changed, the longest holds.
            holding = [_current({t for t in ttls if w in t.effects}) for w in winners]
            return {max([t.expires for t in one], default=math.inf) for one in holding}
        # Only increments are left.  A TTL, and a change of it, then count only if
        # their side has some of these increments.
        counting = {ttl for ttl in ttls if must & (ttl.effects | ttl.heirs)}
        writes = {e for e in self.effects if e.item == item and not e.is_incr}
        sure = [
            ttl.expires
            for ttl in _current(ttls) & counting
            if writes <= ttl.seen
            and (ttl.effects <= must or must <= ttl.effects | ttl.heirs)
        ]
        changed = [t.replaced for t in counting if t.effects <= must]
        possible = {
            ttl.expires
            for ttl in ttls.difference(*changed)
            if ttl in counting
            or not all(
                ttl.effects <= e.removed or ttl.expires <= e.origin.ts for e in must
            )
        }
        return (
            {at for at in possible if at >= max(sure)}
            if sure
            else {*possible, math.inf}
        )

    def unexpired(self, wall_us: int, stored: Iterable[str] = ()) -> Bounds:
        """Return the bounds, in which expired fields are optional unless ``stored``."""
        timed = {ttl.item for ttl in self.everywhere}.difference(stored)
        expired = {item for item in timed if min(self.allowed(item)) <= wall_us}
        must, may = self.bounds
        return Bounds({effect for effect in must if effect.item not in expired}, may)
