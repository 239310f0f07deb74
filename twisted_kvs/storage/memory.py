"""
The store of nodes without a data directory.

SQLite cannot take its place: a database in memory has no write-ahead log, so the
snapshot of a transfer would block all commits.

Invariant: it behaves exactly like the durable store; both run the same test suite.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from itertools import islice

import msgspec
from sortedcontainers import SortedDict, SortedSet
from twisted.internet.defer import Deferred, fail, succeed

from twisted_kvs.core.causality import Actor, Dot, VersionVector
from twisted_kvs.core.gc.compaction import loses_by_range
from twisted_kvs.core.gc.key_counts import Shown, shown_at
from twisted_kvs.core.gc.usage import Usage, readable_bytes, usage_of
from twisted_kvs.core.replica.reader import Change
from twisted_kvs.core.replica.stage_changes import ValidateStage
from twisted_kvs.core.replica.state import Commit, CommitResult, Pasts, ReplicaState
from twisted_kvs.core.rows import is_internal
from twisted_kvs.core.values import EMPTIED
from twisted_kvs.core.versions import (
    Antichain,
    Version,
    has_crdt,
    maximal,
    version_hash,
)

from .api import (
    END,
    STORED_COUNTER_MAX,
    Cursor,
    Expiry,
    LiveTotals,
    Storage,
    VersionSummary,
    first_outlines,
)
from .memory_records import ActorRecords, Records, VersionRecord, without_value
from .memory_snapshot import MemorySnapshot
from .tally import Tally

EXAMINED_PER_REMOVED = 20
"""A slice of removing doomed versions examines at most this many for each that it may
remove, since usually nearly all of them stay."""
HIDDEN_AT_ONCE = 5000
"""How many expired values one call of ``hide_expired`` passes, in about 30 ms."""


class MemoryStorage(Storage):
    """
    A store that keeps all versions in memory; a commit ends at once.

    Its content lives as long as the object: it can be closed and opened again.
    """

    def __init__(self) -> None:
        self._state: ReplicaState | None = None
        self._tally = Tally()
        self._size_bytes = 0
        self._keys: SortedDict[str, list[VersionRecord]] = SortedDict()
        self._live: SortedSet[str] = SortedSet()
        """The keys with a version that is no tombstone, emptied CRDT or hidden."""
        self._front = Expiry(EMPTIED, END)
        """The values up to this position in the TTL index are hidden."""
        self._records = Records()
        self._uncompacted = Records()
        self._expiring: SortedDict[Expiry, str] = SortedDict()
        self._graves: SortedDict[Dot, str] = SortedDict()
        self._valid_since: dict[int, int] = {}
        self._first_stage = 0
        self._stages: dict[int, dict[Dot, VersionRecord]] = {}
        self._snapshots: dict[MemorySnapshot, None] = {}

    # Opening and closing.

    def open(self) -> ReplicaState | None:
        for stage in sorted(self._tally.filling):
            self._drop(stage)
        # Valid stages of earlier runs may still be there: number new ones from here.
        self._first_stage = max(self._tally.valid, default=0)
        return self._state

    def close(self) -> Deferred[None]:
        for snapshot in list(self._snapshots):
            snapshot.close()
        return succeed(None)

    # Reading.

    @property
    def result(self) -> CommitResult:
        return self._tally.result

    @property
    def size_bytes(self) -> int:
        return self._size_bytes

    @property
    def usage(self) -> Usage:
        return self._tally.usage

    @property
    def readable(self) -> LiveTotals:
        return self._tally.readable

    @property
    def count_fault(self) -> str:
        return self._tally.count_fault

    def by_counter(self, actor: Actor, above: int, upto: int) -> list[VersionSummary]:
        return first_outlines(
            record.outline(Cursor(first | counter))
            for first, _, records in self._records.ordered({actor: upto})
            for counter, record in records.between(above, upto)
        )

    def by_key(self, first: str) -> Iterator[VersionSummary]:
        return (
            record.outline(self._records.cursor(record.version.dot))
            for key in self._live.irange(first)
            for record in self._keys[key]
            if not (record.stage or record.version.is_over(0))
        )

    def by_expiry(self, after: Expiry) -> list[VersionSummary]:
        return first_outlines(
            record.outline(due.dot)
            for due in self._expiring.irange(after, inclusive=(False, True))
            for record in self._keys[self._expiring[due]]
            if self._due(record.version) == due
        )

    def count(self) -> int:
        return self._tally.visible

    def versions(self, key: str) -> Antichain:
        records = self._keys.get(key)
        if records is None:
            return ()
        if len(records) == 1 and not records[0].stage and not self._tally.active_fences:
            return (records[0].version,)
        return maximal(record.version for record in records if self._shows(record))

    def versions_of(self, keys: Sequence[str]) -> Mapping[str, Antichain]:
        return {key: self.versions(key) for key in keys}

    def keys(self, first: str, count: int) -> list[str]:
        return list(islice(self._live.irange(first), count))

    def hides_readable(self, wall_us: int) -> bool:
        return max(wall_us, EMPTIED) < self._front.expires

    def listed(
        self, first: str, *, values: bool = True, deleted: bool = True
    ) -> Iterator[tuple[str, Antichain]]:
        for key in (self._keys if deleted else self._live).irange(first):
            siblings = self.versions(key)
            if not values:
                siblings = tuple(map(without_value, siblings))
            yield key, siblings

    def changed(
        self, done: VersionVector, upto: VersionVector, *, examined_max: int
    ) -> tuple[list[Change], Dot | None]:
        found: list[Change] = []
        left = examined_max
        for dot, key, shown in self._changed(done, upto):
            if shown:
                found.append((dot, key))
            left -= 1
            if not left:
                return found, dot
        return found, None

    def _changed(
        self, done: VersionVector, upto: VersionVector
    ) -> Iterator[tuple[Dot, str, bool]]:
        of_actors = {
            actor: records for _, actor, records in self._records.ordered(upto)
        }
        for actor, counter in sorted(upto.items()):
            above = done.get(actor, 0)
            if above >= counter:
                continue
            dots = self._graves.irange((actor, above + 1), (actor, counter))
            graves = ((dot, self._graves[dot], True) for dot in dots)
            records = of_actors.get(actor, ActorRecords(0)).between(above, counter)
            versions = ((record.version, self._shows(record)) for _, record in records)
            yield from heapq.merge(graves, ((v.dot, v.key, s) for v, s in versions))

    def count_graves(self) -> int:
        return len(self._graves)

    def staged(self, stage: int, key: str) -> Antichain:
        wanted = self._first_stage + stage
        records = self._keys.get(key, ())
        return maximal(record.version for record in records if record.stage == wanted)

    def uncompacted(
        self,
        upto: VersionVector,
        after: Cursor,
        *,
        versions_max: int,
        bytes_max: int,
    ) -> tuple[list[str], Cursor | None]:
        assert versions_max > 0
        keys: dict[str, None] = {}
        looked, last, room = 0, after, bytes_max
        for cursor, record in self._uncompacted.after(upto, after):
            if not self._tally.shows(record.stage):
                continue
            room -= _size(record.version)
            if looked and (room < 0 or looked == versions_max):
                return list(keys), last
            if self._shows(record):
                keys[record.version.key] = None
            looked, last = looked + 1, cursor
        return list(keys), None

    def pasts(
        self, upto: VersionVector, after: Cursor, *, versions_max: int
    ) -> tuple[Pasts | None, Cursor] | None:
        return self._uncompacted.pasts(upto, after, versions_max, self._loses_by_range)

    def _loses_by_range(self, version: Version) -> bool:
        records = self._keys[version.key]
        return loses_by_range(version) and not any(
            record.version.evicted for record in records
        )

    def expiring(
        self, before: Expiry, *, versions_max: int, bytes_max: int = 0
    ) -> list[tuple[Expiry, str]]:
        end = self._expiring.bisect_left(before)
        found = self._expiring.items()[max(end - versions_max, 0) : end]
        return list(reversed(found))

    def snapshot(self) -> MemorySnapshot:
        assert self._state is not None, "no snapshot before the first commit"
        snapshot = MemorySnapshot(
            self.records, self._state, self._tally.copy(), self.give_back
        )
        self._snapshots[snapshot] = None
        return snapshot

    # Writing.

    def commit(self, commit: Commit) -> Deferred[CommitResult]:
        for version in (
            *commit.insert,
            *(commit.stage.versions if commit.stage else ()),
        ):
            if version.counter > STORED_COUNTER_MAX:
                return fail(ValueError(f"{version.counter} is no counter to be stored"))
        try:
            self._apply(commit)
        except Exception:
            # As if the disk were broken: the node must stop using this store.
            return fail()
        return succeed(self._tally.result)

    def hide_expired(self, wall_us: int, *, age_us: int) -> None:
        goal = Expiry(max(wall_us - age_us, EMPTIED), END)
        low, high = sorted([self._front, goal])
        is_back = goal < self._front
        between = self._expiring.irange(low, high, (False, True), reverse=is_back)
        passed = list(islice(between, HIDDEN_AT_ONCE))
        if len(passed) == HIDDEN_AT_ONCE:
            goal = Expiry(passed[-1].expires, Cursor(passed[-1].dot - is_back))
        self._front = goal
        for due in passed:
            self._index(self._expiring[due])

    def _apply(self, commit: Commit) -> None:
        # The order of these steps is that of the durable store.
        tally = self._tally
        tally.serial += 1
        if commit.wall_us:
            self._count_expired(Expiry(commit.wall_us, END))
        if commit.forget_all:
            self._forget_all()
        if commit.stage is not None:
            self._stage(self._first_stage + commit.stage.stage, commit.stage.versions)
        if commit.drop_stage is not None:
            self._drop(self._first_stage + commit.drop_stage)
        if commit.fold_versions and tally.valid:
            self._fold(next(iter(tally.valid)), commit.fold_versions)
        hidden: dict[str, None] = {}
        if tally.active_fences:
            assert not any(tally.claims(version.dot) for version in commit.insert)
        for version in commit.removed if not self._stages else ():
            record = self._records.get(version.dot)
            assert record is not None and record.hash == version_hash(version)
        new = dict.fromkeys([version.dot for version in commit.insert])
        for dot in (*commit.remove, *new):
            record = self._records.get(dot)
            if record is not None:
                assert record.stage or dot not in new, "the version is there already"
                # Folding a staged version also removes the versions that it overwrites.
                # This record will not be folded any more, so do that in this commit.
                if record.stage:
                    hidden[record.version.key] = None
                self._remove(dot)
        for version in commit.insert:
            self._add(version, 0)
        for key in hidden:
            self._drop_dominated(key)
        for dot in commit.dropped_seals:
            self._remove(dot)
        self._forget_pasts(commit.forget_pasts)
        for pasts in commit.forget_ranges:
            self._forget_pasts(self._uncompacted.within(pasts, self._loses_by_range))
        if commit.burials is not None:
            if commit.burials.emptied:
                self._graves.clear()
            self._graves.update(commit.burials.graves)
        if commit.validate is not None:
            self._validate(commit.validate)
        self._state = commit.state
        self._forget_unused()

    def _count_expired(self, until: Expiry) -> None:
        low, high = sorted([self.readable.until, until])
        passed = self._expiring.irange(low, high)
        with self._recounting({self._expiring[due] for due in passed}):
            self._tally.readable = self.readable._replace(until=until)

    def _stage(self, stage: int, versions: tuple[Version, ...]) -> None:
        for version in versions:
            record = self._records.get(version.dot)
            if record is not None:
                if record.stage == stage or self._tally.shows(record.stage):
                    continue
                self._tally.mark_incomplete(record.stage)
                self._remove(version.dot)
            self._add(version, stage)

    def _validate(self, validate: ValidateStage) -> None:
        stage = self._first_stage + validate.stage
        covered = validate.covered
        for actor, counter in list(self._stages.get(stage, ())):
            if counter <= covered.get(actor, 0):
                self._remove((actor, counter))
        self._tally.validate(stage, validate.fence)
        self._valid_since[stage] = self._tally.serial

    def _drop(self, stage: int) -> None:
        for dot in list(self._stages.get(stage, ())):
            self._remove(dot)
        self._tally.drop(stage)

    def _fold(self, stage: int, count: int) -> None:
        if not self._tally.valid[stage]:
            self._remove_doomed(stage, count)
        else:
            moved = list(self._stages[stage].values())[:count]
            with self._recounting({record.version.key for record in moved}):
                for record in moved:
                    self._leave_stage(record)
                    record.stage, record.since = 0, self._valid_since[stage]
            self._tally.count_folded(stage, len(moved))
            for key in {record.version.key: None for record in moved}:
                self._drop_dominated(key)

    def _remove_doomed(self, stage: int, count: int) -> None:
        active = self._tally.active_fences[stage]
        doomed: list[Dot] = []
        looked, upto = 0, Cursor(active.searched)
        end = True
        for cursor, record in self._records.after(active.fence.claim, upto):
            if looked == count * EXAMINED_PER_REMOVED or len(doomed) == count:
                end = False
                break
            looked, upto = looked + 1, cursor
            if self._tally.shows(record.stage) and active.fence.dooms(
                record.version.dot
            ):
                doomed.append(record.version.dot)
        for dot in doomed:
            self._remove(dot)
        self._tally.count_searched(stage, None if end else upto)

    def _drop_dominated(self, key: str) -> None:
        visible = [record for record in self._keys.get(key, ()) if self._shows(record)]
        kept = {version.dot for version in maximal(r.version for r in visible)}
        for record in visible:
            if record.version.dot not in kept:
                self._remove(record.version.dot)

    def _forget_pasts(self, dots: Iterable[Dot]) -> None:
        found = [
            record for dot in dots if (record := self._records.get(dot)) is not None
        ]
        if self._tally.valid:
            # A valid stage may still hold versions that the found records overwrite.
            # Without the records' pasts nothing would show that, and reads would return
            # them.
            for key in {record.version.key: None for record in found}:
                self._drop_dominated(key)
        for record in found:
            version = record.version
            if not version.past or self._records.get(version.dot) is not record:
                continue
            for snapshot in self._snapshots:
                snapshot.keep(record)
            bare = msgspec.structs.replace(version, past={})
            other = VersionRecord(bare, record.hash, record.stage, record.since)
            self._records.put(other)
            if version.value is not None:
                self._uncompacted.drop(version.dot)
            else:
                self._uncompacted.put(other)
            of_key = self._keys[version.key]
            # Beside an eviction a past decides the winner.
            with self._recounting([version.key] if len(of_key) > 1 else ()):
                of_key[of_key.index(record)] = other
            if record.stage:
                self._stages[record.stage][version.dot] = other

    def _forget_all(self) -> None:
        # New objects, because open snapshots still use the old ones.
        self._keys, self._live, self._stages = SortedDict(), SortedSet(), {}
        self._records, self._uncompacted = Records(), Records()
        self._expiring.clear()
        self._graves.clear()
        self._valid_since.clear()
        self._size_bytes = 0
        self._tally.forget_all()

    # Records.

    def _shows(self, record: VersionRecord) -> bool:
        tally = self._tally
        return tally.shows(record.stage) and not (
            tally.active_fences and tally.dooms(record.version.dot)
        )

    def _add(self, version: Version, stage: int) -> None:
        record = VersionRecord(
            version, version_hash(version), stage, 0 if stage else self._tally.serial
        )
        with self._recounting([version.key]):
            self._keys.setdefault(version.key, []).append(record)
        self._records.put(record)
        self._index(version.key)
        if version.past or version.value is None:
            self._uncompacted.put(record)
        if version.expires:
            self._expiring[self._due(version)] = version.key
        if stage:
            self._stages.setdefault(stage, {})[version.dot] = record
        self._tally.count_added(
            stage, versions=1, joined_hash=record.hash, usage=usage_of([version])
        )
        self._size_bytes += _size(version)

    def _remove(self, dot: Dot) -> None:
        record = self._records.get(dot)
        if record is None:
            return
        for snapshot in self._snapshots:
            snapshot.keep(record)
        version = record.version
        if version.expires:
            del self._expiring[self._due(version)]
        self._records.drop(dot)
        self._uncompacted.discard(dot)
        records = self._keys[version.key]
        with self._recounting([version.key]):
            records.remove(record)
        self._index(version.key)
        if not records:
            del self._keys[version.key]
        self._leave_stage(record)
        self._tally.count_removed(record.stage, record.hash, usage_of([version]))
        self._size_bytes -= _size(version)

    def _index(self, key: str) -> None:
        """Put a key into the set for listings, or take it out."""
        versions = tuple([record.version for record in self._keys[key]])
        values = [one for one in versions if not one.is_over(0)]
        # A join may outlive all its siblings (R32).
        may_hide = not (is_internal(key) or (len(versions) > 1 and has_crdt(versions)))
        if any(
            not (may_hide and one.expires and self._due(one) <= self._front)
            for one in values
        ):
            self._live.add(key)
        else:
            self._live.discard(key)

    def _recounting(self, keys: Collection[str]) -> AbstractContextManager[None]:
        """Update ``readable`` for a change of these keys, or of its ``until``."""
        return self._tally.recounting(lambda: self._readable_of(keys))

    def _readable_of(self, keys: Collection[str]) -> tuple[int, list[Shown]]:
        size, shown, wall_us = 0, [], self.readable.until.expires
        for key in keys:
            if records := self._keys.get(key):
                versions = tuple([one.version for one in records if not one.stage])
                size += readable_bytes(versions, wall_us)
                shown += shown_at(versions, wall_us)
        return size, shown

    def _due(self, version: Version) -> Expiry:
        return Expiry(version.expires, self._records.cursor(version.dot))

    def _forget_unused(self) -> None:
        for stage in self._valid_since.keys() - self._tally.valid.keys():
            del self._valid_since[stage]
        # The cursors of open snapshots depend on the numbers of all actors.
        if not self._snapshots:
            self._records.forget_empty_actors()
            self._uncompacted.forget_empty_actors()

    def _leave_stage(self, record: VersionRecord) -> None:
        if record.stage:
            of_stage = self._stages[record.stage]
            del of_stage[record.version.dot]
            if not of_stage:
                del self._stages[record.stage]

    # For snapshots.

    @property
    def records(self) -> Records:
        """
        The index, for snapshots; after ``Commit.forget_all`` they keep the old one.
        """
        return self._records

    def give_back(self, snapshot: MemorySnapshot) -> None:
        self._snapshots.pop(snapshot, None)
        self._forget_unused()


def _size(version: Version) -> int:
    return len(version.key.encode()) + len(version.value or b"")
