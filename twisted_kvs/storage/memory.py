"""
The in-memory store, for nodes without a data directory and for simulations.

A simulation decides when a commit becomes durable, when it fails, and when a crash
loses all that was not durable.

Invariant: it behaves exactly like the durable store, also in crashes; both run the same
test suite.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import islice

import msgspec
from sortedcontainers import SortedDict
from twisted.internet.defer import Deferred, fail, succeed

from twisted_kvs.core.causality import Actor, Dot, VersionVector
from twisted_kvs.core.gc.compaction import loses_by_range
from twisted_kvs.core.gc.usage import Usage, usage_of
from twisted_kvs.core.replica.reader import Change
from twisted_kvs.core.replica.stage_changes import ValidateStage
from twisted_kvs.core.replica.state import Commit, CommitResult, Pasts, ReplicaState
from twisted_kvs.core.versions import Antichain, Version, maximal, version_hash

from .api import (
    STORED_COUNTER_MAX,
    Cursor,
    Expiry,
    Outline,
    Storage,
    first_outlines,
)
from .memory_rows import ActorRows, Durable, Row, Rows, without_value
from .memory_snapshot import MemorySnapshot
from .tally import Tally

EXAMINED_PER_REMOVED = 20
"""A slice of removing doomed versions examines at most this many for each that it may
remove, since usually nearly all of them stay."""


class MemoryStorage(Storage):
    """
    A store that keeps all versions in memory, with simulated commits and crashes.

    Its content lives as long as the object: it can be closed and opened again.
    """

    def __init__(self, *, manual: bool = False, content: Durable | None = None) -> None:
        """
        :param manual: whether commits become durable only when ``flush`` is called;
            otherwise they do at once.
        :param content: the initial data; it must have no stage that is still being
            filled.
        """
        self._manual = manual
        self._state: ReplicaState | None = None
        self._tally = Tally()
        self._size_bytes = 0
        self._keys: SortedDict[str, list[Row]] = SortedDict()
        self._rows = Rows()
        self._unsettled = Rows()
        self._expiring: SortedDict[Expiry, str] = SortedDict()
        self._graves: SortedDict[Dot, str] = SortedDict()
        self._valid_since: dict[int, int] = {}
        self._first_stage = 0
        self._stages: dict[int, dict[Dot, Row]] = {}
        self._snapshots: dict[MemorySnapshot, None] = {}
        self._waiting: tuple[Commit, Deferred[CommitResult]] | None = None
        self._failures: list[BaseException] = []
        if content is not None:
            for row in content.rows:
                self._add(row.version, row.stage)
            self._state = content.state
            usage = usage_of([row.version for row in content.rows])
            self._tally = replace(content.tally, usage=usage)
            self._valid_since = dict.fromkeys(self._tally.valid, self._tally.serial)
            self._graves.update(content.graves)

    # Opening and closing.

    def open(self) -> ReplicaState | None:
        for stage in sorted(self._tally.filling):
            self._drop(stage)
        # Valid stages of earlier runs may still be there: number new ones from here.
        self._first_stage = max(self._tally.valid, default=0)
        return self._state

    def close(self) -> Deferred[None]:
        while self._waiting is not None:
            self.flush()
        for snapshot in list(self._snapshots):
            snapshot.close()
        return succeed(None)

    # For simulations.

    @property
    def content(self) -> Durable:
        rows = [row for of_key in self._keys.values() for row in of_key]
        return Durable(self._state, self._tally, rows, self._graves)

    @property
    def waiting(self) -> Commit | None:
        return None if self._waiting is None else self._waiting[0]

    def flush(self) -> bool:
        """
        Make the pending commit durable, or let it fail, and fire its Deferred.

        :returns: whether a commit was pending.
        """
        if self._waiting is None:
            return False
        commit, done = self._waiting
        self._waiting = None
        if self._failures:
            done.errback(self._failures.pop(0))
            return True
        try:
            self._apply(commit)
        except Exception:
            # As if the disk were broken: the node must stop using this store.
            done.errback()
        else:
            done.callback(self._tally.result)
        return True

    def fail_next(self, error: BaseException) -> None:
        """Let the next commit fail with ``error``; nothing of it is stored."""
        self._failures.append(error)

    def crash(self) -> None:
        """
        Simulate a crash: lose the pending commit and all snapshots.

        The commit's Deferred never fires.  Call ``open`` next.
        """
        self._waiting = None
        self._failures.clear()
        for snapshot in list(self._snapshots):
            snapshot.close()

    def lose_snapshots(self) -> None:
        """Close all snapshots, as the SQLite store does if its WAL grows too long."""
        for snapshot in list(self._snapshots):
            snapshot.close()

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
    def staged_bytes(self) -> int:
        return self._tally.staged_bytes

    def by_counter(self, actor: Actor, above: int, upto: int) -> list[Outline]:
        return first_outlines(
            row.outline(Cursor(first | counter))
            for first, _, rows in self._rows.ordered({actor: upto})
            for counter, row in rows.between(above, upto)
        )

    def by_expiry(self, after: Expiry) -> list[Outline]:
        return first_outlines(
            row.outline(due.dot)
            for due in self._expiring.irange(after, inclusive=(False, True))
            for row in self._keys[self._expiring[due]]
            if self._due(row.version) == due
        )

    def count(self) -> int:
        return self._tally.visible

    def versions(self, key: str) -> Antichain:
        rows = self._keys.get(key)
        if rows is None:
            return ()
        if len(rows) == 1 and not rows[0].stage and not self._tally.active_fences:
            return (rows[0].version,)
        return maximal(row.version for row in rows if self._shows(row))

    def versions_of(self, keys: Sequence[str]) -> Mapping[str, Antichain]:
        return {key: self.versions(key) for key in keys}

    def keys(self, first: str, count: int) -> list[str]:
        return list(islice(self._keys.irange(first), count))

    def listed(
        self, first: str, *, values: bool = True
    ) -> Iterator[tuple[str, Antichain]]:
        for key in self._keys.irange(first):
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
        of_actors = {actor: rows for _, actor, rows in self._rows.ordered(upto)}
        for actor, counter in sorted(upto.items()):
            above = done.get(actor, 0)
            if above >= counter:
                continue
            dots = self._graves.irange((actor, above + 1), (actor, counter))
            graves = ((dot, self._graves[dot], True) for dot in dots)
            rows = of_actors.get(actor, ActorRows(0)).between(above, counter)
            versions = ((row.version, self._shows(row)) for _, row in rows)
            yield from heapq.merge(graves, ((v.dot, v.key, s) for v, s in versions))

    def count_graves(self) -> int:
        return len(self._graves)

    def staged(self, stage: int, key: str) -> Antichain:
        wanted = self._first_stage + stage
        rows = self._keys.get(key, ())
        return maximal(row.version for row in rows if row.stage == wanted)

    def unsettled(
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
        for cursor, row in self._unsettled.after(upto, after):
            if not self._tally.shows(row.stage):
                continue
            room -= _size(row.version)
            if looked and (room < 0 or looked == versions_max):
                return list(keys), last
            if self._shows(row):
                keys[row.version.key] = None
            looked, last = looked + 1, cursor
        return list(keys), None

    def pasts(
        self, upto: VersionVector, after: Cursor, *, versions_max: int
    ) -> tuple[Pasts | None, Cursor] | None:
        return self._unsettled.pasts(upto, after, versions_max, self._loses_by_range)

    def _loses_by_range(self, version: Version) -> bool:
        rows = self._keys[version.key]
        return loses_by_range(version) and not any(row.version.evicted for row in rows)

    def expiring(
        self, before: Expiry, *, versions_max: int, bytes_max: int = 0
    ) -> list[tuple[Expiry, str]]:
        end = self._expiring.bisect_left(before)
        found = self._expiring.items()[max(end - versions_max, 0) : end]
        return list(reversed(found))

    def snapshot(self) -> MemorySnapshot:
        assert self._state is not None, "no snapshot before the first commit"
        snapshot = MemorySnapshot(
            self.rows, self._state, self._tally.copy(), self.give_back
        )
        self._snapshots[snapshot] = None
        return snapshot

    # Writing.

    def commit(self, commit: Commit) -> Deferred[CommitResult]:
        assert self._waiting is None, "one commit at a time"
        for version in (
            *commit.insert,
            *(commit.stage.versions if commit.stage else ()),
        ):
            if version.counter > STORED_COUNTER_MAX:
                return fail(ValueError(f"{version.counter} is no counter to be stored"))
        done: Deferred[CommitResult] = Deferred()
        self._waiting = commit, done
        if not self._manual:
            self.flush()
        return done

    def _apply(self, commit: Commit) -> None:
        # The order of these steps is that of the durable store.
        tally = self._tally
        tally.serial += 1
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
            row = self._rows.get(version.dot)
            assert row is not None and row.hash == version_hash(version)
        new = dict.fromkeys([version.dot for version in commit.insert])
        for dot in (*commit.remove, *new):
            row = self._rows.get(dot)
            if row is not None:
                assert row.stage or dot not in new, "the version is there already"
                # Folding a staged version also removes the versions that it overwrites.
                # This row will not be folded any more, so do that in this commit.
                if row.stage:
                    hidden[row.version.key] = None
                self._remove(dot)
        for version in commit.insert:
            self._add(version, 0)
        for key in hidden:
            self._drop_dominated(key)
        self._forget_pasts(commit.forget_pasts)
        for pasts in commit.forget_ranges:
            self._forget_pasts(self._unsettled.within(pasts, self._loses_by_range))
        if commit.burials is not None:
            if commit.burials.emptied:
                self._graves.clear()
            self._graves.update(commit.burials.graves)
        if commit.validate is not None:
            self._validate(commit.validate)
        self._state = commit.state
        self._forget_unused()

    def _stage(self, stage: int, versions: tuple[Version, ...]) -> None:
        for version in versions:
            row = self._rows.get(version.dot)
            if row is not None:
                if row.stage == stage or self._tally.shows(row.stage):
                    continue
                self._tally.mark_incomplete(row.stage)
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
            for row in moved:
                self._leave_stage(row)
                row.stage, row.since = 0, self._valid_since[stage]
            self._tally.count_folded(stage, len(moved))
            for key in {row.version.key: None for row in moved}:
                self._drop_dominated(key)

    def _remove_doomed(self, stage: int, count: int) -> None:
        active = self._tally.active_fences[stage]
        doomed: list[Dot] = []
        looked, upto = 0, Cursor(active.searched)
        end = True
        for cursor, row in self._rows.after(active.fence.claim, upto):
            if looked == count * EXAMINED_PER_REMOVED or len(doomed) == count:
                end = False
                break
            looked, upto = looked + 1, cursor
            if self._tally.shows(row.stage) and active.fence.dooms(row.version.dot):
                doomed.append(row.version.dot)
        for dot in doomed:
            self._remove(dot)
        self._tally.count_searched(stage, None if end else upto)

    def _drop_dominated(self, key: str) -> None:
        visible = [row for row in self._keys.get(key, ()) if self._shows(row)]
        kept = {version.dot for version in maximal(r.version for r in visible)}
        for row in visible:
            if row.version.dot not in kept:
                self._remove(row.version.dot)

    def _forget_pasts(self, dots: Iterable[Dot]) -> None:
        found = [row for dot in dots if (row := self._rows.get(dot)) is not None]
        if self._tally.valid:
            # A valid stage may still hold versions that the found rows overwrite.
            # Without the rows' pasts nothing would show that, and reads would return
            # them.
            for key in {row.version.key: None for row in found}:
                self._drop_dominated(key)
        for row in found:
            version = row.version
            if not version.past or self._rows.get(version.dot) is not row:
                continue
            for snapshot in self._snapshots:
                snapshot.keep(row)
            bare = msgspec.structs.replace(version, past={})
            other = Row(bare, row.hash, row.stage, row.since)
            self._rows.put(other)
            if version.value is not None:
                self._unsettled.drop(version.dot)
            else:
                self._unsettled.put(other)
            of_key = self._keys[version.key]
            of_key[of_key.index(row)] = other
            if row.stage:
                self._stages[row.stage][version.dot] = other

    def _forget_all(self) -> None:
        # New objects, because open snapshots still use the old ones.
        self._keys, self._stages = SortedDict(), {}
        self._rows, self._unsettled = Rows(), Rows()
        self._expiring.clear()
        self._graves.clear()
        self._valid_since.clear()
        self._size_bytes = 0
        self._tally.forget_all()

    # Rows.

    def _shows(self, row: Row) -> bool:
        tally = self._tally
        return tally.shows(row.stage) and not (
            tally.active_fences and tally.dooms(row.version.dot)
        )

    def _add(self, version: Version, stage: int) -> None:
        row = Row(
            version, version_hash(version), stage, 0 if stage else self._tally.serial
        )
        self._keys.setdefault(version.key, []).append(row)
        self._rows.put(row)
        if version.past or version.value is None:
            self._unsettled.put(row)
        if version.expires:
            self._expiring[self._due(version)] = version.key
        if stage:
            self._stages.setdefault(stage, {})[version.dot] = row
        self._tally.count_added(
            stage, rows=1, joined_hash=row.hash, usage=usage_of([version])
        )
        self._size_bytes += _size(version)

    def _remove(self, dot: Dot) -> None:
        row = self._rows.get(dot)
        if row is None:
            return
        for snapshot in self._snapshots:
            snapshot.keep(row)
        version = row.version
        if version.expires:
            del self._expiring[self._due(version)]
        self._rows.drop(dot)
        self._unsettled.discard(dot)
        rows = self._keys[version.key]
        rows.remove(row)
        if not rows:
            del self._keys[version.key]
        self._leave_stage(row)
        self._tally.count_removed(row.stage, row.hash, usage_of([version]))
        self._size_bytes -= _size(version)

    def _due(self, version: Version) -> Expiry:
        return Expiry(version.expires, self._rows.cursor(version.dot))

    def _forget_unused(self) -> None:
        for stage in self._valid_since.keys() - self._tally.valid.keys():
            del self._valid_since[stage]
        # The cursors of open snapshots depend on the numbers of all actors.
        if not self._snapshots:
            self._rows.forget_empty_actors()
            self._unsettled.forget_empty_actors()

    def _leave_stage(self, row: Row) -> None:
        if row.stage:
            of_stage = self._stages[row.stage]
            del of_stage[row.version.dot]
            if not of_stage:
                del self._stages[row.stage]

    # For snapshots.

    @property
    def rows(self) -> Rows:
        """
        The index, for snapshots; after ``Commit.forget_all`` they keep the old one.
        """
        return self._rows

    def give_back(self, snapshot: MemorySnapshot) -> None:
        self._snapshots.pop(snapshot, None)
        self._forget_unused()


def _size(version: Version) -> int:
    return len(version.key.encode()) + len(version.value or b"")
