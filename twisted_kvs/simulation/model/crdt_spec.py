"""
What a value that merges must show, in terms of the commands that made it (R32).

An addition or increment counts unless a removal has seen it.  A command has seen those
that made the versions of its key at its node, and all that these had seen.  Nothing
here knows tags, shares or folding, and no code is shared with ``core/crdt``.

Each increment of a cell is another power of two, and each written number a multiple of
``WRITTEN``.  So a number says which commands are in it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

import msgspec

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.values import merges

from .linearizability import Words
from .oracle import Write

INCREMENTS_MAX = 40
"""Of one cell; with the written numbers, they must fit into a score."""
WRITTEN = 2**INCREMENTS_MAX
TIE_US = 1000
"""Of writes within this time, any may be taken for the later one."""
_WHOLE = frozenset({"SET", "DEL"})
"""The commands that replace a whole value."""
_COUNTS = frozenset({"INCRBY", "HINCRBY", "ZINCRBY"})
_REMOVES = frozenset({"HDEL", "SREM", "ZREM", "DEL"})

Numbers: TypeAlias = Mapping[str, int]
"""By field or member; that of a string has no name.  A member of a set has 0."""


@dataclass(frozen=True, slots=True, eq=False)
class Effect:
    """One execution of a command that writes or increments a cell."""

    cell: str
    number: int
    counts: bool
    """Whether it is an increment."""
    origin: Write
    latest_us: int
    """It ranks as if it was made between its timestamp and this time."""


@dataclass(frozen=True, slots=True)
class Ttl:
    """One change of the time to live; ``crdt_ttl.py`` says which one holds."""

    expires: int
    """0: never."""
    name: Dot | int | None = None
    """The dot of its version, or the timestamp of a plain value."""
    origin: Write | None = field(default=None, compare=False, repr=False)


NO_TTL = Ttl(0)
"""That of a value which never got one."""


@dataclass(slots=True, eq=False)
class ModelVersion:
    """A version, with all effects that it has seen."""

    write: Write
    latest_us: int = 0
    """For its effects."""
    made_at: float = 0.0
    """In virtual time."""
    started_at: float = 0.0
    """When its process was started, in virtual time; 0 if no command has made it."""
    passed_us: int = 0
    """The latest time that any wall clock had shown when it was made."""
    is_behind: bool = True
    """Whether the wall clock of its node may have shown less."""
    added: set[Effect] = field(default_factory=set)
    removed: set[Effect] = field(default_factory=set)
    unsure: set[Effect] = field(default_factory=set)
    """These may be missing, even if they were not removed."""
    undone: set[Effect] = field(default_factory=set)
    """These were removed in versions that it has replaced without having them."""
    missed: set[ModelVersion] = field(default_factory=set)
    """Entries that became stable at a node which lacked this one."""
    ttls: set[Ttl] = field(default_factory=lambda: {NO_TTL})
    """It has one of these."""
    ttls_seen: set[Ttl] = field(default_factory=set)

    @property
    def live(self) -> set[Effect]:
        return self.added - self.removed

    def take(self, other: ModelVersion) -> None:
        """Learn all that another entry has seen."""
        self.added |= other.added
        self.removed |= other.removed
        self.unsure |= other.unsure
        self.undone |= other.undone

    def remove(self, cell: str | None = None) -> None:
        """Remove all that this entry has of a cell, or of the value."""
        self.removed |= {e for e in self.added - self.unsure if cell in (None, e.cell)}

    def run(self, words: Words) -> None:
        """Do what a command does."""
        name, cell = words[0], cell_of(words)
        if name == "PEXPIRE":
            return
        if name not in _COUNTS:
            self.remove(None if name in _WHOLE else cell)
        if name not in _REMOVES:
            number = 0 if name == "SADD" else int(words[2 if name[0] == "Z" else -1])
            counts = name in _COUNTS
            self.added.add(Effect(cell, number, counts, self.write, self.latest_us))


class Bounds(NamedTuple):
    """What a value must contain, and what it may contain."""

    must: set[Effect]
    may: set[Effect]

    def demand(self, shown: Numbers) -> None:
        """
        Check what a value shows.

        :raises AssertionError: if no effects within the bounds add up to it.
        """
        for cell in sorted({effect.cell for effect in self.may}.union(shown)):
            must, may = ([e for e in some if e.cell == cell] for some in self)
            if cell not in shown:
                assert not must, f"{cell!r} is missing: {_spell(must)}"
                continue
            assert may, f"{cell!r} shows {shown[cell]}, and was removed"
            written = [e for e in must if not e.counts]
            since = max([e.origin.ts for e in written], default=0)
            bases = [
                e.number for e in may if not e.counts and e.latest_us >= since - TIE_US
            ]
            left = shown[cell] - sum(e.number for e in must if e.counts)
            spare = [e.number for e in may if e.counts and e not in must]
            assert any(
                _is_sum(left - base, spare) for base in bases + [0] * (not written)
            ), (
                f"{cell!r} shows {_spell_number(shown[cell])}, but has {_spell(must)}"
                f" and at most {_spell(may)}"
            )


def _is_sum(number: int, powers: Sequence[int]) -> bool:
    """Return whether some of these powers of two add up to a number."""
    for power in sorted(powers, reverse=True):
        number -= power * (power <= number)
    return number == 0


def _spell_number(number: int) -> str:
    powers = [f"2^{n}" for n in range(INCREMENTS_MAX) if number >> n & 1]
    return "+".join([f"w{number // WRITTEN}"] * (number >= WRITTEN) + powers) or "0"


def _spell(effects: Iterable[Effect]) -> str:
    return str(sorted(f"{_spell_number(e.number)} of {e.origin.dot}" for e in effects))


def cell_of(words: Words) -> str:
    """Return the field or member that a command names; a string has no name."""
    if words[0] in {*_WHOLE, "INCRBY", "PEXPIRE"}:
        return ""
    return words[-1 if words[0] in {"ZADD", "ZINCRBY"} else 2]


def only_removes(words: Words) -> bool:
    """Return whether a command removes a cell or the value, and adds nothing."""
    return words[0] in _REMOVES


def ends_whole(run: Sequence[Words]) -> bool:
    """Return whether commands replace a whole value, and then add nothing to it."""
    idle = {"PEXPIRE", *_REMOVES} - _WHOLE
    names = [words[0] for words in run if words[0] not in idle]
    return bool(names) and names[-1] in _WHOLE


def is_plain(write: Write) -> bool:
    """Return whether a write is a plain value or delete, which has no history."""
    return write.ts >= 0 and not merges(write.value)


def numbers_of(value: bytes | None) -> Numbers:
    """Return what a stored value shows."""
    if value is None:
        return {}
    items = msgspec.msgpack.decode(value[2:])[0] if merges(value) else {b"": value}
    return {name.decode(): number_of(text) for name, text in items.items()}


def number_of(text: bytes) -> int:
    """Return the number in a cell."""
    return int(text.strip(b'"') or 0)
