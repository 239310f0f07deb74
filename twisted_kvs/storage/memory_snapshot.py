"""The snapshots of the in-memory store."""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Callable, Iterator
from operator import itemgetter

from twisted_kvs.core.causality import EMPTY, Actor, VersionVector
from twisted_kvs.core.gc.fence import LiveDots
from twisted_kvs.core.replica.state import CommitResult, ReplicaState
from twisted_kvs.core.versions import Version

from .api import (
    EXAMINED_PER_LISTED,
    STORED_COUNTER_MAX,
    Cursor,
    Snapshot,
    SnapshotLost,
    part_bytes,
)
from .memory_records import ActorRecords, Records, VersionRecord
from .tally import Tally


class MemorySnapshot(Snapshot):
    """
    A read-only view of a ``MemoryStorage`` at one commit.

    It reads the store's own index, and keeps the versions that are removed later.
    """

    def __init__(
        self,
        records: Records,
        state: ReplicaState,
        tally: Tally,
        on_close: Callable[[MemorySnapshot], None],
    ) -> None:
        """:param tally: a frozen copy of the store's checksum and counts."""
        self._on_close = on_close
        self._state = state
        self._tally = tally
        self._records: Records | None = records
        self._gone: defaultdict[Actor, dict[int, VersionRecord]] = defaultdict(dict)

    @property
    def state(self) -> ReplicaState:
        return self._state

    @property
    def result(self) -> CommitResult:
        return self._tally.result

    def missing(
        self,
        base: VersionVector,
        after: Cursor,
        *,
        versions_max: int,
        bytes_max: int,
    ) -> tuple[list[Version], Cursor | None]:
        assert versions_max > 0
        found: list[Version] = []
        last = after
        room, looks = bytes_max, versions_max * EXAMINED_PER_LISTED
        for cursor, version in self._after(base, after):
            if version is None:
                looks -= 1
                if not looks:
                    return found, cursor
                continue
            room -= part_bytes(version)
            if found and (room < 0 or len(found) == versions_max):
                return found, last
            found.append(version)
            last = cursor
        return found, None

    def live(
        self, after: Cursor, *, dots_max: int, listed: VersionVector = EMPTY
    ) -> tuple[LiveDots, Cursor | None]:
        assert dots_max > 0
        found: LiveDots = {}
        last, room = after, dots_max
        for cursor, version in self._after(listed, after):
            if not room:
                return found, last
            last, room = cursor, room - 1
            if version is not None:
                found.setdefault(version.actor, []).append(version.counter)
        return found, None

    def keep(self, record: VersionRecord) -> None:
        """
        Keep a version that the store removes or replaces, if this snapshot shows it.
        """
        if self._sees(record):
            # Keep the first record: a version may lose its past, and be removed later.
            self._gone[record.version.actor].setdefault(record.version.counter, record)

    def close(self) -> None:
        self._records = None
        self._gone.clear()
        self._on_close(self)

    def _sees(self, record: VersionRecord) -> bool:
        tally = self._tally
        if (
            record.stage not in tally.valid
            if record.stage
            else record.since > tally.serial
        ):
            return False
        return not (tally.active_fences and tally.dooms(record.version.dot))

    def _after(
        self, base: VersionVector, after: Cursor
    ) -> Iterator[tuple[Cursor, Version | None]]:
        # Yields None for a version that this snapshot does not show.
        records = self._records
        if records is None:
            raise SnapshotLost("the snapshot was closed; pull again")
        vv = self._state.vv
        for first, actor, of_actor in records.ordered(vv):
            above = max(base.get(actor, 0), after - first)
            for counter, version in self._of_actor(actor, of_actor, above):
                if counter > vv[actor]:
                    break
                yield Cursor(first | counter), version

    def _of_actor(
        self, actor: Actor, records: ActorRecords, above: int
    ) -> Iterator[tuple[int, Version | None]]:
        gone = self._gone.get(actor, {})
        # A dot may have a record in both: then the removed one is that of the snapshot.
        there = (
            x for x in records.between(above, STORED_COUNTER_MAX) if x[0] not in gone
        )
        went = sorted((x for x in gone.items() if x[0] > above), key=itemgetter(0))
        for counter, record in heapq.merge(there, went, key=itemgetter(0)):
            yield counter, record.version if self._sees(record) else None
