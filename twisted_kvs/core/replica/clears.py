"""
The clears (range tombstones of ``FLUSHDB``) that a replica stores, and how far it has
erased what they remove.  ``core/gc/clears.py`` explains clears.

All of this is derived from the store.  After a start, a replica scans each range anew.

Rules: R26, feed; R65, clears.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import takewhile

from twisted_kvs.core.causality import Dot, VersionVector, covers, join, leq
from twisted_kvs.core.gc.clears import Clear, KeyRange, prefix_of
from twisted_kvs.core.keys.rows import CLEARS, is_clear
from twisted_kvs.core.versions import Load, Outlines

from .reader import VersionReader


@dataclass(slots=True)
class Scan:
    """The erasure of what one clear removes."""

    first: str | None
    """The key at which it goes on; None at the end."""
    commit: int = 0
    """The commit that has its last changes."""
    has_others: bool = False
    """Whether the range has versions that stay, but do not come after the clear."""
    may_hide: bool = False
    """Whether some of these may have lost against the clear."""

    def note(self, clear: Clear, key: str, kept: Outlines) -> None:
        """Note the versions that stay at a key of the range."""
        if not all(one.is_seal or clear.precedes(one) for one in kept):
            self.has_others = True
            self.may_hide |= any(not one.is_seal for one in clear.tombstone(key, kept))


class Clears:
    """The clears in the applied and in the durable state."""

    def __init__(
        self, reader: VersionReader, is_protected: Callable[[str], bool]
    ) -> None:
        """Call ``refresh`` next."""
        self.is_protected = is_protected
        self.applied: list[Clear] = []
        self.durable: list[Clear] = []
        self.scans: dict[Dot, Scan] = {}
        """For each applied clear."""
        self._published = 0
        self.keys = {*takewhile(is_clear, (key for key, _ in reader.listed(CLEARS)))}
        """The keys that may have a clear."""
        self._flushes: dict[str, tuple[KeyRange, VersionVector]] = {}
        """By key, the durable flushes, also those whose clears were dropped."""
        for dot, key in reader.graves(CLEARS):
            self._add_flushes(key, KeyRange(prefix_of(key)), [dot])

    def refresh(
        self, stored: Callable[[str, bool], Outlines], load: Load, published: int
    ) -> list[Clear]:
        """
        Read the clears again, and return the unsettled ones that were not applied yet.

        :param stored: returns the siblings of a key; the applied ones, or the durable.
        :param published: the last durable commit.
        """
        known = {one.version.dot: one for one in (*self.applied, *self.durable)}
        self.applied, self.durable = (
            [
                known.get(one.dot) or Clear.of(load(one), self.is_protected)
                for key in sorted(self.keys)
                for one in stored(key, is_applied)
                if one.value
            ]
            for is_applied in (True, False)
        )
        self._published = published
        self.keys = {one.version.key for one in (*self.applied, *self.durable)}
        for clear in self.durable:
            self._add_flushes(clear.version.key, clear.range, clear.flushes)
        new = [one for one in self.applied if one.version.dot not in self.scans]
        self.scans = {one.version.dot: self._scan_of(one) for one in self.applied}
        return [one for one in new if not one.is_settled]

    def _scan_of(self, clear: Clear) -> Scan:
        if scan := self.scans.get(clear.version.dot):
            return scan
        # A settled clear has nothing left to remove if all versions came after it.
        before = [self.scans.get(dot) for dot in clear.flushes]
        if all(one and one.first is None and not one.has_others for one in before):
            return Scan(None, max([one.commit for one in before if one]))
        return Scan(clear.range.first)

    def _add_flushes(self, key: str, keys: KeyRange, dots: Iterable[Dot]) -> None:
        _, before = self._flushes.get(key, (keys, {}))
        self._flushes[key] = keys, join(before, dict(dots))

    def scan_again(self) -> None:
        """Begin each scan anew, because any key may have got other versions."""
        self.scans = {one.version.dot: Scan(one.range.first) for one in self.applied}

    def changing(self, key: str, kept: Outlines) -> None:
        """Note the new siblings of a key."""
        for clear in self.applied:
            if not clear.is_settled and key in clear.range:
                self.scans[clear.version.dot].note(clear, key, kept)

    @property
    def pending(self) -> list[Clear]:
        """The unsettled clears that are applied, but not durable."""
        return [c for c in self.applied if not (c.is_settled or c in self.durable)]

    @property
    def hides(self) -> bool:
        """Whether the store may count values that clears remove or hide."""
        return any(
            scan.first is not None or scan.commit > self._published or scan.may_hide
            for scan in self.scans.values()
        )

    @property
    def upto(self) -> VersionVector:
        """What a reader of any range of keys depends on."""
        return join({}, *[one.upto for one in self.durable])

    def has_seen_more(self, vv: VersionVector) -> bool:
        """Return whether a peer may have erased writes that a vector does not cover."""
        return not all(leq(one.seen, vv) for one in self.applied)

    def has_flushed(self, prefixes: Iterable[str], done: VersionVector) -> bool:
        """Return whether a flush above ``done`` may have removed keys with a prefix."""
        return any(
            not leq(dots, done) and any(map(keys.overlaps, prefixes))
            for keys, dots in self._flushes.values()
        )

    def held_back(self, stable: VersionVector) -> VersionVector:
        """
        Return the stable writes whose pasts may be forgotten: none that covers a clear.
        """
        for clear in *self.applied, *self.durable:
            actor, counter = clear.version.dot
            if covers(stable, clear.version.dot):
                stable = {**stable, actor: counter - 1}
        return stable
