"""A disk for the pending writes of a replica."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from twisted_kvs.core.causality import Dot, VersionVector, covers
from twisted_kvs.core.gc.clears import KeyRange
from twisted_kvs.core.replica.reader import Change, VersionReader
from twisted_kvs.core.unread import START_BYTES, Unread
from twisted_kvs.core.versions import Antichain, Outline, Outlines, Version, outline_of

State = dict[str, Antichain]


class Disk(VersionReader):
    """What is durable, and stages that are not valid yet."""

    def __init__(self) -> None:
        self.state: State = {}
        self.stages: dict[int, State] = {}
        self.written: State | None = None
        """The state after a commit that is on disk and not published yet."""

    def versions(self, key: str) -> Antichain:
        """Read a key."""
        return self.state.get(key, ())

    def load(self, outline: Outline) -> Version:
        """Find a version by its dot."""
        states = self.state, self.written or {}, *self.stages.values()
        found = [one for state in states for one in state.get(outline.key, ())]
        return next(one for one in found if one.dot == outline.dot)

    def hides_readable(self, wall_us: int) -> bool:
        return False

    def versions_of(self, keys: Sequence[str]) -> Mapping[str, Antichain]:
        """Read several keys."""
        return {key: self.versions(key) for key in keys}

    def keys(self, first: str, count: int) -> list[str]:
        """Read the names of keys."""
        return [key for key, _ in self.listed(first)][:count]

    def crdt_keys(self, keys: KeyRange) -> Iterator[tuple[list[str], int]]:
        """Any key may have a CRDT."""
        yield list(self.state), len(self.state)

    def live_keys(
        self, first: str, last: str, count: int, wall_us: int
    ) -> tuple[list[str], set[str]]:
        """All keys are in doubt."""
        keys = [key for key in self.keys(first, count) if key <= last]
        return keys, set(keys)

    def listed(
        self, first: str, *, values: bool = True, deleted: bool = True
    ) -> Iterator[tuple[str, Outlines]]:
        """Read keys from one on; shows commits early, as a store may."""
        state = self.state if self.written is None else self.written
        for key, siblings in sorted(state.items()):
            if key >= first:
                yield key, siblings if values else tuple(map(_unread, siblings))

    def changed(
        self, done: VersionVector, upto: VersionVector, *, examined_max: int
    ) -> tuple[list[Change], Dot | None]:
        """Read changes; shows commits early, as a store may."""
        state = self.state if self.written is None else self.written
        found = sorted(
            (version.dot, key)
            for key, siblings in state.items()
            for version in siblings
            if covers(upto, version.dot) and not covers(done, version.dot)
        )
        if len(found) <= examined_max:
            return found, None
        return found[:examined_max], found[examined_max - 1][0]

    def count(self) -> int:
        """Count the versions."""
        return sum(map(len, self.state.values()))

    def count_graves(self) -> int:
        """It has none."""
        return 0

    def staged(self, stage: int, key: str) -> Antichain:
        """Read a key of a stage."""
        return self.stages.get(stage, {}).get(key, ())


def _unread(one: Version) -> Outline:
    """Leave out even a short value, which a listing without values may do."""
    if not one.value:
        return one
    return outline_of(one, Unread(one.length, one.value[:START_BYTES]))
