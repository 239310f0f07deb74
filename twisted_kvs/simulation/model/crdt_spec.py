"""
The specification of CRDTs: what a value must show, given the commands that ran.

An ``Effect`` is an addition or increment.  It is *live*, and so shown, unless a removal
has seen it (observed-remove).  A command has seen the commands that made the versions
of its key at its node, and all that these had seen.  Nothing here knows how CRDTs are
stored, and no code is shared with ``core/crdt``.

An effect changes one item: a field of a hash, a member of a set or sorted set, or a
whole string.  Each increment of an item is another power of two, and each written
number a multiple of ``WRITTEN``.  So an item's number shows which commands have added
to it.

Rules: R5, winner; R32, join; R45, eviction; R47, pages.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

import msgspec

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.values import merges

from .linearizability import Words
from .oracle import Write, after

INCREMENTS_MAX = 40
"""The most increments of one item: their sum must fit into a score."""
WRITTEN = 2**INCREMENTS_MAX
TIE_US = 1000
"""Of two concurrent writes that are at most this far apart, either may win."""
STRING = ""
"""The name of a string's only item."""
_REPLACES = frozenset({"SET", "DEL"})
"""The commands that replace a whole value."""
_INCREMENTS = frozenset({"INCRBY", "HINCRBY", "ZINCRBY"})
_REMOVES = frozenset({"HDEL", "SREM", "ZREM", "DEL"})

Numbers: TypeAlias = Mapping[str, int]
"""The content of a CRDT by item.  A string has the empty name, and a member of a set
has the number 0."""


@dataclass(frozen=True, slots=True, eq=False)
class Effect:
    """One execution of a command that sets or increments an item."""

    item: str
    number: int
    is_incr: bool
    """Whether it is an increment."""
    origin: Write
    latest_us: int
    """The latest timestamp that it may have; the earliest is ``origin.ts``."""
    removed: frozenset[Effect] = frozenset()
    """The effects that its version had removed."""

    @property
    def is_set(self) -> bool:
        """Whether it is a SET of a whole string."""
        return self.item == STRING and not self.is_incr


@dataclass(frozen=True, slots=True, eq=False)
class FieldTtl:
    """One change of a field's TTL; ``field_ttls.py`` says which change holds."""

    item: str
    expires: float
    origin: Write
    seen: set[Effect]
    effects: set[Effect]
    """The effects in ``seen`` that were live when the TTL was set."""
    replaced: set[FieldTtl]
    heirs: set[Effect] = field(default_factory=set)
    """The increments of the field that were made while this TTL held."""


@dataclass(frozen=True, slots=True)
class Ttl:
    """One change of a key's TTL; ``crdt_ttl.py`` says which change holds."""

    expires: int
    """By the wall clock, in microseconds; 0: never."""
    name: Dot | int | None = None
    """Identifies the change: its write's dot, or a plain value's timestamp."""
    origin: Write | None = field(default=None, compare=False, repr=False)


NO_TTL = Ttl(0)
"""The TTL of a value that has never been given one."""


@dataclass(slots=True, eq=False)
class ModelVersion:
    """One version of a CRDT: all effects and removals that it has seen."""

    write: Write
    latest_us: int = 0
    """The latest timestamp that its effects may have."""
    cluster_us: int = 0
    """The latest time that any node's wall clock had shown when it was written."""
    is_behind: bool = True
    """Whether the wall clock of its node may have been behind ``cluster_us``."""
    added: set[Effect] = field(default_factory=set)
    removed: set[Effect] = field(default_factory=set)
    unsure: set[Effect] = field(default_factory=set)
    """The effects that a fault or an expiry may have dropped, without a removal."""
    undone: set[Effect] = field(default_factory=set)
    """Removed effects that may come back: a SET or DEL replaced the versions that
    removed them, at a node that had not received these versions."""
    uncounted: set[Effect] = field(default_factory=set)
    """The increments in pages whose removal did not record their sum."""
    sources: set[ModelVersion] = field(default_factory=set, repr=False)
    """The versions that it was made from, directly or not."""
    is_eviction: bool = False
    evicted: set[ModelVersion] = field(default_factory=set, repr=False)
    """The evicted versions that the next SET or DEL removes, too."""
    left_out: set[ModelVersion] = field(default_factory=set, repr=False)
    """The versions that it has replaced without joining them, because they had lost to
    an eviction."""
    replaces: bool = False
    """Whether a SET or DEL has made it.  Those of a string follow last writer wins."""
    ends_replaced: bool = False
    """Whether that command was its last change."""
    is_crdt_string: bool = False
    """Whether it is a counter, or another string that is stored as a CRDT."""
    missed: set[ModelVersion] = field(default_factory=set)
    """The versions that became stable at a node that lacked this one.  That node may
    have dropped the history that is needed to join them with it."""
    ttls: set[Ttl] = field(default_factory=lambda: {NO_TTL})
    """The real version must have one of these TTLs."""
    ttls_seen: set[Ttl] = field(default_factory=set)
    field_ttls: set[FieldTtl] = field(default_factory=set)

    @property
    def live(self) -> set[Effect]:
        return self.added - self.removed

    @property
    def lags(self) -> bool:
        """
        Whether it is a CRDT that may be dated before a SET or DEL which it has seen.  A
        later delete that is dated after that one does not remove its string.
        """
        return not is_plain(self.write) and any(
            max(old.write.ts, old.latest_us) >= self.write.ts
            for old in self.sources
            if old.replaces or is_plain(old.write)
        )

    def include(self, other: ModelVersion) -> None:
        """Add all that another version has seen."""
        self.added |= other.added
        self.removed |= other.removed
        self.unsure |= other.unsure
        self.undone |= other.undone
        self.uncounted |= other.uncounted
        self.sources |= {other, *other.sources}
        self.evicted |= other.evicted
        self.field_ttls |= other.field_ttls

    def include_evicted(self) -> None:
        """Add what the evicted versions had seen, for a command that removes it."""
        for version in list(self.evicted):
            self.include(version)
        self.evicted = set()

    def remove(self, item: str | None = None) -> None:
        """Remove the certainly seen effects of one item; None means all items."""
        self.removed |= {e for e in self.added - self.unsure if item in (None, e.item)}

    def run(self, words: Words) -> None:
        name, item = words[0], item_of(words)
        if name == "PEXPIRE":
            return
        if name in _REPLACES:
            self.include_evicted()
            self.replaces = True
        self.ends_replaced = name in _REPLACES
        if name not in _INCREMENTS:
            self.remove(None if name in _REPLACES else item)
        if name not in _REMOVES:
            number, is_incr = number_in(words), name in _INCREMENTS
            gone = frozenset(self.removed if self.field_ttls else ())
            self.added.add(
                Effect(item, number, is_incr, self.write, self.latest_us, gone)
            )


def not_evicted(
    versions: Sequence[ModelVersion], evictions: Sequence[ModelVersion]
) -> list[ModelVersion]:
    """
    Return the versions that no eviction has replaced.

    A version includes all effects that it has seen.  So a version that is concurrent
    with an eviction keeps the whole value, never only a part.
    """
    return [v for v in versions if not any(after(e.write, v.write) for e in evictions)]


def demand_left_out(
    siblings: Sequence[ModelVersion], lost: Sequence[ModelVersion]
) -> None:
    """
    Check which siblings a join leaves out: it may leave out a sibling only if
    that sibling adds nothing to an evicted value, and the evicting side has written
    later.  It must leave out a sibling that only renews the evicted value.
    """
    for model in siblings:
        later = [v for v in siblings if v.evicted and v.write.ts > model.write.ts]
        if model in lost:
            # Count a side that has added something as later, whatever the clocks say.
            later += [
                v for v in siblings if any(e.added - model.added for e in v.evicted)
            ]
        evicted = {old for other in later for old in other.evicted}
        had = {effect for old in evicted for effect in old.added}
        if model in lost:
            # Plain values compete by their timestamps.
            last = max([v.write.ts for v in evicted], default=0)
            new = model.live - model.unsure - had
            new = {e for e in new if not e.is_set or e.origin.ts > last}
            assert later and not new, f"an eviction hides {model.write}: {_format(new)}"
        elif len(siblings) == 2 and later and not later[0].added:
            before = {v for old in evicted - model.evicted for v in (old, *old.sources)}
            is_renewal = any(
                (v.write.ts, v.added, v.removed)
                == (model.write.ts, model.added, model.removed)
                for v in before
            )
            assert not (is_renewal and model.live and not model.unsure), (
                f"the renewal {model.write} undoes what came before {later[0].write}"
            )


class Bounds(NamedTuple):
    """The effects that a CRDT must contain, and those that it may contain."""

    must: set[Effect]
    may: set[Effect]

    def winners(self, item: str) -> list[Effect]:
        """Return the writes of an item that may win: ``must`` has no later write."""
        must, may = ([e for e in s if e.item == item and not e.is_incr] for s in self)
        since = max([e.origin.ts for e in must], default=0)
        return [e for e in may if e.latest_us >= since - TIE_US]

    def demand(self, shown: Numbers) -> None:
        """
        Check that each number results from all of ``must`` and some of ``may``.

        :raises AssertionError: if no such choice adds up to the number.
        """
        for item in sorted({effect.item for effect in self.may}.union(shown)):
            must, may = ([e for e in part if e.item == item] for part in self)
            if item not in shown:
                assert not must, f"{item!r} is missing: {_format(must)}"
                continue
            assert may, f"{item!r} shows {shown[item]}, and was removed"
            written = [e for e in must if not e.is_incr]
            bases = [e.number for e in self.winners(item)]
            left = shown[item] - sum(e.number for e in must if e.is_incr)
            spare = [e.number for e in may if e.is_incr and e not in must]
            assert any(
                _is_sum(left - base, spare) for base in bases + [0] * (not written)
            ), (
                f"{item!r} shows {_format_number(shown[item])}, but has {_format(must)}"
                f" and at most {_format(may)}"
            )


def _is_sum(number: int, powers: Sequence[int]) -> bool:
    """Return whether ``number`` is the sum of some of these powers of two."""
    for power in sorted(powers, reverse=True):
        number -= power * (power <= number)
    return number == 0


def _format_number(number: int) -> str:
    powers = [f"2^{n}" for n in range(INCREMENTS_MAX) if number >> n & 1]
    return "+".join([f"w{number // WRITTEN}"] * (number >= WRITTEN) + powers) or "0"


def _format(effects: Iterable[Effect]) -> str:
    return str(sorted(f"{_format_number(e.number)} of {e.origin.dot}" for e in effects))


def item_of(words: Words) -> str:
    """Return the item that a command names; empty for a string or the whole key."""
    if words[0] in {*_REPLACES, "INCRBY", "PEXPIRE"}:
        return ""
    return words[-1 if words[0] in {"ZADD", "ZINCRBY"} else 2]


def number_in(words: Words) -> int:
    """Return the number that a command writes or adds."""
    return 0 if words[0] == "SADD" else int(words[2 if words[0][0] == "Z" else -1])


def replaced_items(commands: Iterable[Words]) -> set[str]:
    """Return the items that commands set or remove."""
    return {item_of(words) for words in commands if words[0] not in _INCREMENTS}


def only_removes(words: Words) -> bool:
    """Return whether a command removes an item or the value, and adds nothing."""
    return words[0] in _REMOVES


def replaces_whole_value(commands: Sequence[Words]) -> bool:
    """Return whether commands replace the whole value, with no effect after that."""
    idle = {"PEXPIRE", *_REMOVES} - _REPLACES
    names = [words[0] for words in commands if words[0] not in idle]
    return bool(names) and names[-1] in _REPLACES


def is_plain(write: Write) -> bool:
    """Return whether a write is a plain value or a delete: no CRDT, and no seal."""
    return write.ts >= 0 and not merges(write.value)


def numbers_of(value: bytes | None) -> Numbers:
    """Decode a stored CRDT or plain value."""
    if value is None:
        return {}
    items = msgspec.msgpack.decode(value[2:])[0] if merges(value) else {b"": value}
    return {name.decode(): number_of(text) for name, text in items.items()}


def number_of(text: bytes) -> int:
    """Parse the number of an item; empty text, as of a set member, counts as 0."""
    return int(text.strip(b'"') or 0)
