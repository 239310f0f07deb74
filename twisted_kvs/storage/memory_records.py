"""
The index of the in-memory store: versions by actor, ordered by counter.

Invariant: the memory in use is proportional to the number of versions.  Room of removed
versions is reused or released.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import islice

from msgspec.structs import replace

from twisted_kvs.core.causality import Actor, Dot, VersionVector
from twisted_kvs.core.replica.state import Pasts
from twisted_kvs.core.values import UNREAD
from twisted_kvs.core.versions import Version

from .api import STORED_COUNTER_MAX, Cursor, VersionSummary

_COUNTER_BITS = 43
assert STORED_COUNTER_MAX == 2**_COUNTER_BITS - 1
_DEAD_MIN = 16


@dataclass(slots=True, eq=False)
class VersionRecord:
    """A stored version, with its hash and its stage, if any."""

    version: Version
    hash: int
    stage: int
    since: int
    """Number of the commit that made the version visible; 0 until its stage is
    valid."""

    def outline(self, cursor: Cursor) -> VersionSummary:
        """Return the version's outline, given its position in a scan."""
        one = self.version
        return VersionSummary(
            one.key, len(one.value or b""), one.ts, one.expires, cursor
        )


@dataclass(slots=True)
class ActorRecords:
    """The stored versions of one actor, by their counter."""

    number: int
    """Position of the actor in the order in which the store first saw them."""
    records: dict[int, VersionRecord] = field(default_factory=dict)
    counters: list[int] = field(default_factory=list)
    """Ascending; the counters of removed versions stay until there are many of them."""

    def add(self, counter: int, record: VersionRecord) -> None:
        counters = self.counters
        if not counters or counters[-1] < counter:
            counters.append(counter)
        else:
            place = bisect_right(counters, counter)
            if counters[place - 1 : place] != [counter]:
                insort(counters, counter)
        self.records[counter] = record

    def drop(self, counter: int) -> None:
        del self.records[counter]
        if len(self.counters) > 2 * len(self.records) + _DEAD_MIN:
            self.counters = sorted(self.records)
            # A dict does not shrink when keys are deleted; a copy has the right size.
            self.records = dict(self.records)

    def between(self, above: int, upto: int) -> Iterator[tuple[int, VersionRecord]]:
        """Yield the versions with ``above < counter <= upto``, ascending."""
        for place in range(bisect_right(self.counters, above), len(self.counters)):
            counter = self.counters[place]
            if counter > upto:
                return
            record = self.records.get(counter)
            if record is not None:
                yield counter, record


class Records:
    """
    The versions of the in-memory store by dot, in a stable scan order.

    Actors come in the order in which the store first saw them.  An actor that was
    forgotten and returns comes last.
    """

    def __init__(self) -> None:
        self._actors: dict[Actor, ActorRecords] = {}
        self._met = 0
        self._emptied = False

    def get(self, dot: Dot) -> VersionRecord | None:
        of_actor = self._actors.get(dot[0])
        return None if of_actor is None else of_actor.records.get(dot[1])

    def put(self, record: VersionRecord) -> None:
        actor, counter = record.version.dot
        of_actor = self._actors.get(actor)
        if of_actor is None:
            self._met += 1
            of_actor = self._actors[actor] = ActorRecords(self._met)
        of_actor.add(counter, record)

    def drop(self, dot: Dot) -> None:
        """Remove a version, which must be stored."""
        of_actor = self._actors[dot[0]]
        of_actor.drop(dot[1])
        self._emptied = self._emptied or not of_actor.records

    def discard(self, dot: Dot) -> None:
        if self.get(dot) is not None:
            self.drop(dot)

    def forget_empty_actors(self) -> None:
        """Forget actors without versions; call it only while no cursor is in use."""
        if self._emptied:
            self._actors = {
                a: records for a, records in self._actors.items() if records.records
            }
            self._emptied = False

    def cursor(self, dot: Dot) -> Cursor:
        """
        Return the scan position of the version with this dot, which must be stored.
        """
        return Cursor(self._actors[dot[0]].number << _COUNTER_BITS | dot[1])

    def ordered(
        self, vector: VersionVector
    ) -> list[tuple[Cursor, Actor, ActorRecords]]:
        """
        Return the actors of a vector that have stored versions, in scan order.

        :returns: for each the cursor before its first version, its name and its
            versions.
        """
        found = []
        for actor in vector:
            of_actor = self._actors.get(actor)
            if of_actor is not None:
                place = Cursor(of_actor.number << _COUNTER_BITS)
                found.append((place, actor, of_actor))
        return sorted(found, key=lambda x: x[0])

    def after(
        self, upto: VersionVector, after: Cursor
    ) -> Iterator[tuple[Cursor, VersionRecord]]:
        """Yield each version behind ``after`` that ``upto`` covers, with its cursor."""
        for first, actor, of_actor in self.ordered(upto):
            for counter, record in of_actor.between(after - first, upto[actor]):
                yield Cursor(first | counter), record

    def pasts(
        self,
        upto: VersionVector,
        after: Cursor,
        versions_max: int,
        loses: Callable[[Version], bool],
    ) -> tuple[Pasts | None, Cursor] | None:
        """Implement ``Storage.pasts``."""
        for first, actor, of_actor in self.ordered(upto):
            above = max(after - first, 0)
            records = (
                r for _, r in of_actor.between(above, upto[actor]) if not r.stage
            )
            if examined := [record.version for record in islice(records, versions_max)]:
                cursor = Cursor(first | examined[-1].counter)
                found = [one for one in examined if one.is_seal or loses(one)]
                if not found:
                    return None, cursor
                seals = [(one.dot, one.key) for one in found if one.is_seal]
                count = len(found)
                return Pasts.until(
                    found[-1], above=above, count=count, seals=seals
                ), cursor
        return None

    def within(self, pasts: Pasts, loses: Callable[[Version], bool]) -> list[Dot]:
        """Return the dots of the versions whose pasts a range would drop."""
        of_actor = self._actors.get(pasts.actor, ActorRecords(0))
        records = [record for _, record in of_actor.between(pasts.above, pasts.last)]
        return [r.version.dot for r in records if loses(r.version) and not r.stage]


def without_value(version: Version) -> Version:
    """Return a version with the value ``UNREAD``; a tombstone stays one."""
    return replace(version, value=None if version.value is None else UNREAD)
