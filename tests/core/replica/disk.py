"""A disk for the pending writes of a replica."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from twisted_kvs.core.causality import Dot, VersionVector, covers
from twisted_kvs.core.replica.reader import Change
from twisted_kvs.core.values import UNREAD
from twisted_kvs.core.versions import Antichain, Version

State = dict[str, Antichain]


class Disk:
    """What is durable, and stages that are not valid yet."""

    def __init__(self) -> None:
        self.state: State = {}
        self.stages: dict[int, State] = {}
        self.written: State | None = None
        """The state after a commit that is on disk and not published yet."""

    def versions(self, key: str) -> Antichain:
        """Read a key."""
        return self.state.get(key, ())

    def outline(self, key: str) -> Antichain:
        """Read a key; no value is long."""
        return self.versions(key)

    def with_value(self, version: Version) -> Version:
        return version

    def hides_readable(self, wall_us: int) -> bool:
        return False

    def versions_of(self, keys: Sequence[str]) -> Mapping[str, Antichain]:
        """Read several keys."""
        return {key: self.versions(key) for key in keys}

    def keys(self, first: str, count: int) -> list[str]:
        """Read the names of keys."""
        return [key for key, _ in self.listed(first)][:count]

    def listed(
        self, first: str, *, values: bool = True, deleted: bool = True
    ) -> Iterator[tuple[str, Antichain]]:
        """Read keys from one on; shows commits early, as a store may."""
        state = self.state if self.written is None else self.written
        for key, siblings in sorted(state.items()):
            if key >= first:
                unread = [replace(v, value=v.value and UNREAD) for v in siblings]
                yield key, siblings if values else tuple(unread)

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
