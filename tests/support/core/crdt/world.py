"""Replicas that change one CRDT, and the specification of what they must show."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field
from decimal import Decimal
from functools import reduce
from typing import NamedTuple

from hypothesis import strategies as st

from twisted_kvs.core.causality import Actor, VersionVector, join, meet
from twisted_kvs.core.crdt.contents import ONLY, ValueKind, content_of
from twisted_kvs.core.crdt.join import Dated, join_values
from twisted_kvs.core.replica.crdt_editor import (
    CrdtEditor,
    Forgettable,
    process_of,
    writer_of,
)
from twisted_kvs.core.versions import Antichain, Version, doubted, maximal, winner

Op = tuple[object, ...]
SITES = 3
_site = st.integers(0, SITES - 1)
_name = st.sampled_from([b"a", b"a", b"b"])
_number = st.integers(-(10**6), 10**6).map(lambda n: Decimal(n) / 100)
_count = st.tuples(st.just("count"), _site, _name, _number)
HISTORIES = st.lists(
    st.one_of(
        _count,
        st.tuples(st.just("restart"), _site, _name, _number),
        st.tuples(st.just("put"), _site, _name, _number),
        st.tuples(st.just("remove"), _site, _name),
        st.tuples(st.just("delete"), _site),
        st.tuples(st.just("pull"), _site, _site),
        st.tuples(st.just("settle"), _site),
        st.tuples(st.just("calm"), _site),
    ),
    min_size=8,
    max_size=40,
)
KINDS = st.sampled_from([ValueKind.COUNTER, ValueKind.HASH, ValueKind.ZSET])


class Done(NamedTuple):
    """A write or an increment."""

    at: int
    name: bytes
    number: Decimal
    counts: bool


@dataclass
class Site:
    """A replica of one key, and the operations that it knows."""

    actor: Actor
    siblings: Antichain = ()
    vv: VersionVector = field(default_factory=dict)
    added: set[Done] = field(default_factory=set)
    removed: set[Done] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.editor = CrdtEditor(lambda: self.actor)

    def specified(self) -> dict[bytes, Decimal]:
        """The last write that is left of each name, plus the increments left."""
        live = sorted(self.added - self.removed)
        shown = {one.name: one.number for one in live if not one.counts}
        for one in live:
            if one.counts:
                shown[one.name] = shown.get(one.name, 0) + one.number
        return shown


def shown(value: bytes | None) -> dict[bytes, Decimal]:
    """Return the numbers in a value."""
    items = content_of(value).items if value else {}
    return {name: Decimal(text.decode()) for name, text in items.items()}


def joined(*values: bytes) -> bytes:
    """Return the join of values, the first one as the latest."""
    return join_values([Dated(value, 1, 0) for value in values]).state.pack()


class World:
    """Replicas that change one value, and forget as early as they may."""

    def __init__(self, kind: ValueKind) -> None:
        self.kind, self.now = kind, 1_700_000_000_000_000
        self._serial = itertools.count(1)
        self.sites = [Site(self._actor()) for _ in range(SITES)]

    def _actor(self) -> Actor:
        return Actor(f"10.0.0.1:8080#{next(self._serial) << 24:016x}")

    def run(self, history: list[Op]) -> World:
        """Run operations, and compare each state with the specification."""
        for verb, at, *rest in history:
            getattr(self, str(verb))(self.sites[int(str(at))], *rest)
            for site in self.sites:
                won = winner(site.siblings)
                assert shown(won.value if won else None) == site.specified()
                assert not doubted(site.siblings)
        return self

    def values(self) -> list[bytes]:
        """Return what each replica shows."""
        won = [winner(site.siblings) for site in self.sites]
        return [one.value for one in won if one and one.value]

    def _write(
        self, site: Site, name: bytes | None, number: Decimal | None, *, counts: bool
    ) -> None:
        self.now += 10
        name = ONLY if name and self.kind.is_string else name
        draft = site.editor.begin(site.siblings, self.now)
        if not draft.state.items:
            draft.state.kind = self.kind
        if not counts:
            site.removed |= {one for one in site.added if name in (None, one.name)}
        if name is None:
            draft.replace(None, 0)
        elif number is None:
            draft.remove([name] if name in draft.state.items else [])
        else:
            if counts:
                draft.count(name, site.specified().get(name, 0) + number)
            else:
                draft.put({name: str(number).encode()})
            site.added.add(Done(self.now, name, number, counts))
        dot = site.actor, site.vv.get(site.actor, 0) + 1
        value, expires = draft.close(), draft.state.expires
        site.siblings = (Version(*dot, "k", value, self.now, dict(site.vv), expires),)
        site.vv = join(site.vv, dict([dot]))

    def count(self, site: Site, name: bytes, number: Decimal) -> None:
        self._write(site, name, number, counts=True)

    def put(self, site: Site, name: bytes, number: Decimal) -> None:
        self._write(site, name, number, counts=False)

    def remove(self, site: Site, name: bytes) -> None:
        self._write(site, name, None, counts=False)

    def delete(self, site: Site) -> None:
        self._write(site, None, None, counts=False)

    def restart(self, site: Site, name: bytes, number: Decimal) -> None:
        """A process counts, and another one takes its place."""
        self.count(site, name, number)
        site.actor = self._actor()

    def pull(self, site: Site, at: int) -> None:
        other = self.sites[at]
        site.siblings = maximal((*site.siblings, *other.siblings))
        site.vv = join(site.vv, other.vv)
        site.added |= other.added
        site.removed |= other.removed

    def settle(self, site: Site) -> None:
        """A replica gets the reports of all, and so their writes (R12)."""
        for at in range(SITES):
            self.pull(site, at)
        stable = reduce(meet, [other.vv for other in self.sites])
        running = [other.actor for other in self.sites]
        ended = {
            process_of(writer_of(actor))
            for actor, counter in site.vv.items()
            if actor not in running and stable.get(actor) == counter
        }
        known = Forgettable(stable, self.now, ended=lambda: ended, writers_kept=1)
        site.editor.learn(known)

    def calm(self, site: Site) -> None:
        """A replica replaces all siblings, and all learn that this is stable."""
        self.settle(site)
        self.count(site, b"a", Decimal(1))
        for other in self.sites * 2:
            self.settle(other)
