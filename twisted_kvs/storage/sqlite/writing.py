"""
Write commits to the database.

Invariants: a commit is one SQLite transaction.  After it the record in ``meta`` belongs
to that commit, and its checksum and counts match the rows.  A transaction that fails
changes neither the database nor the state in memory.

Small commits go to the write buffer that ``fresh.py`` describes.

Cleaning up runs in slices between commits, so that no client has to wait for long. This
includes the rows of dropped stages: these are invisible, and are removed a thousand at
a time.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate
from typing import TypeAlias, TypeVar

import apsw
import msgspec

from twisted_kvs.core.causality import Dot, VersionVector, covers
from twisted_kvs.core.gc.bulk_seals import BulkSeal
from twisted_kvs.core.gc.fence import Fence
from twisted_kvs.core.gc.usage import measure, usage_of
from twisted_kvs.core.replica.stage_changes import StagePart, ValidateStage
from twisted_kvs.core.replica.state import Commit, GraveyardChanges, ReplicaState
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.core.versions import Version, has_eviction, key_hash, version_hash
from twisted_kvs.storage.api import STORED_COUNTER_MAX, Expiry
from twisted_kvs.storage.faults import report_full_disk
from twisted_kvs.storage.tally import Tally

from .file_space import FileSpace, MaintenanceTask
from .queries import lookups as sql
from .queries.compaction import UncompactedRows
from .queries.hiding import hide_late, move_front, read_front
from .queries.key_counts import ReadableRows, changed_alone
from .queries.scans import stored_stages
from .tables.columns import (
    COUNTER_BITS,
    HASH_MASK,
    ActorNumbers,
    AllColumns,
    join_hashes,
)
from .tables.fence_table import drop_listed, listed_stages, read_fence, store_listed
from .tables.pieces import PieceWriter, row_label
from .tables.schema import (
    PAGE_BYTES,
    Record,
    encode_record,
    make_record,
    store_meta,
    store_rest,
)
from .tables.sibling_filter import SiblingFilter
from .tables.write_buffer import (
    SMALL_BYTES,
    SMALL_ROWS,
    count_waiting,
    is_move_due,
    move_fresh,
    move_some,
    prepare_arrivals,
    store_small,
)

T = TypeVar("T")
_Present: TypeAlias = tuple[int, int, int, str]
"""What a commit looks up about a stored version: dot, stage, hash and key."""
_Sized: TypeAlias = tuple[int, int, int, str, int, int]
"""``_Present``, and the length of the version's value and its expiry."""

SWEEP_ROWS = 1000
SLICE_BYTES = 2 * 2**20
"""Limit for the values that one slice folds or removes.  SQLite writes them again, and
keeps the old pages in memory meanwhile."""
EXAMINED_PER_REMOVED = 20
"""A slice of removing doomed versions examines at most this many for each that it may
remove, since usually nearly all of them stay."""
_COMMIT_PAGES = 3
_FRESH_PAGES = 10
"""For estimating the size of the write-ahead log: a small commit writes a page for each
of its rows, but about this many at most."""
ROW_BYTES = 100
_HASHED_BYTES = 512
_KEYS_OF_LEAF = 100
ROWS_AT_ONCE = 500
"""Rows per INSERT statement, at most.  Each statement releases the GIL, and while the
reactor is busy it may take 5 ms to get it back.  So rows share statements."""


class CommitWriter:
    """Writes commits to one SQLite database, and maintains it; one thread at a time."""

    def __init__(self, connection: apsw.Connection, record: Record | None) -> None:
        """
        Continue after the last commit of a database.

        :param connection: the only one that writes; ``close`` closes it.
        :param record: the metadata of the last commit; None if there was none.
        """
        self._connection = connection
        # SQLite copies each page that a statement changes, to files if not told so.
        connection.execute("PRAGMA temp_store = MEMORY")
        self._actors = ActorNumbers(connection)
        self._uncompacted = UncompactedRows(connection, self._actors)
        self._readable = ReadableRows(connection, self._actors)
        self._state: ReplicaState | None = None
        """The state that this process last committed, if any, to see what has
        changed."""
        self.fences: dict[int, Fence] = {}
        """The active fences, by stage."""
        self._tally = Tally()
        if record is not None:
            for stage, _, claim in record.fences:
                fence = read_fence(connection, self._actors, stage=stage, claim=claim)
                self.fences[stage] = fence
            self._tally = record.tally(self.fences)
        self._fresh = count_waiting(connection)
        """Inserts and removals that the write buffer has got since its last move."""
        self._backlog: int | None = None
        """Where the next move goes on with the backlog; None: there is none."""
        found = {*stored_stages(connection), *listed_stages(connection)}
        self._garbage = sorted(found - self._tally.valid.keys())
        self.first_stage = max(found | self._tally.valid.keys(), default=0)
        """The offset for this process's stage numbers: the greatest one that earlier
        processes left on disk, so that none is used twice."""
        # At the start it is not known how many rows were removed: assume all.
        removed = max(1, self._tally.versions) if record is not None else 0
        self.space = FileSpace(connection, removed=removed)
        self.pieces = PieceWriter(connection, self.space.count_piece)
        prepare_arrivals(connection)
        self.marks = SiblingFilter(connection)
        self.front = read_front(connection)
        self._must_erase = False

    def apply(self, commit: Commit) -> Record:
        """
        Make one commit durable.

        :returns: the record that was stored with it.
        :raises DiskFull: if the disk is full; nothing was stored.
        """
        record = self._in_transaction(lambda: self._apply(commit), begun=False)
        self._state = commit.state
        return record

    def write_piece(self, steps: Iterator[bool]) -> tuple[bool, MaintenanceTask]:
        """
        Write one piece for ``preload``; return whether more follow, and what is due.
        """
        return self._in_transaction(lambda: next(steps, False)), self.due

    def move_front(self, goal: Expiry) -> MaintenanceTask:
        """Hide or show one slice of expired values; return what is due."""
        old = self.front
        self.front, keys = self._in_transaction(
            lambda: move_front(self._connection, old, goal)
        )
        if goal < old:
            self.marks.mark([*map(key_hash, keys)])
        self.space.count(_COMMIT_PAGES + 3 * self._scattered(len(keys)))
        return self.due

    def close(self) -> None:
        """Close the connection; if it is the last one, SQLite checkpoints the log."""
        self._connection.close()

    @property
    def tally(self) -> Tally:
        """Unlike a record's, it has ``filling`` and the text of ``count_fault``."""
        return self._tally

    @property
    def due(self) -> MaintenanceTask:
        due = self.space.due
        if due is MaintenanceTask.CHECKPOINT:
            return due
        if self._garbage:
            return MaintenanceTask.SWEEP
        if self._must_erase:
            return MaintenanceTask.ERASE
        if is_move_due(self._fresh):
            return MaintenanceTask.MOVE
        if self.pieces.has_excess:
            return MaintenanceTask.PIECES
        return MaintenanceTask.MARKS if self.marks.is_renewing and not due else due

    def maintain(self, due: MaintenanceTask) -> None:
        """
        Do one short step of database maintenance, such as a vacuum or a buffer flush.

        For ``MaintenanceTask.CHECKPOINT`` call ``space.checkpoint`` instead.

        :param due: what to do.
        :raises DiskFull: if the disk is full.
        """
        match due:
            case MaintenanceTask.SWEEP:
                self._in_transaction(self._sweep)
            case MaintenanceTask.GIVE_BACK:
                self.space.give_back()
            case MaintenanceTask.PACK:
                self.space.pack()
            case MaintenanceTask.CUT:
                self.space.cut()
            case MaintenanceTask.MOVE:
                self._in_transaction(self._move_some, begun=False)
            case MaintenanceTask.MARKS:
                self.marks.renew_slice()
            case MaintenanceTask.PIECES:
                self._in_transaction(self.pieces.sweep)
            case MaintenanceTask.REST | MaintenanceTask.ERASE:
                self._must_erase = False
                self.pieces.keep_no_spare()
                self._in_transaction(self._move_fresh)
                if due is MaintenanceTask.REST:
                    self.space.rest(self._tally.versions)
                else:
                    self.space.erase()

    def erase_soon(self) -> None:
        """Make ``MaintenanceTask.ERASE`` due; any thread may call this."""
        self._must_erase = True

    def value_bytes(self, commit: Commit) -> tuple[int, int]:
        """Return the bytes of the values that a commit shows, and that it replaces."""
        added = sum([len(v.value or b"") for v in commit.insert if not v.is_seal])
        freed = sum([row[4] for row in self._present(self._stored_dots(commit.remove))])
        # No row is staged as 0.
        stage = self.first_stage + commit.validate.stage if commit.validate else 0
        [(staged, replaced)] = self._connection.execute(sql.STAGE_BYTES, (stage, stage))
        return added + staged, freed + replaced

    # Transactions.

    def _in_transaction(self, change: Callable[[], T], *, begun: bool = True) -> T:
        """
        Run ``change`` in a transaction; on failure also restore the counts in memory.

        :param begun: False: ``change`` begins the transaction itself, or has a single
            statement that writes.
        """
        before, fences = self._tally, self.fences
        self._tally, self.fences = before.copy(), dict(fences)
        garbage, fresh = list(self._garbage), (self._fresh, self._backlog)
        try:
            try:
                if begun:
                    self._begin()
                result = change()
                if is_explicit := self._connection.in_transaction:
                    self._connection.execute("COMMIT")
            except apsw.Error:
                # Only now, because the context manager would slow down every commit.
                with report_full_disk(self._connection):
                    raise
        except BaseException:
            self._tally, self.fences, self._garbage = before, fences, garbage
            self._fresh, self._backlog = fresh
            # After some errors SQLite has rolled back already.
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")
            raise
        finally:
            self._actors.find_stored()
        if is_explicit:
            self.pieces.find_garbage()
        return result

    def _begin(self) -> None:
        self._connection.execute("BEGIN IMMEDIATE")

    def _apply(self, commit: Commit) -> Record:
        tally = self._tally
        self._actors.vectors.prepare()
        if commit.wall_us:
            tally.recount(self._readable.passed, commit.wall_us)
        if self._can_wait(commit):
            return self._apply_small(commit)
        self._begin()
        self._move_fresh()
        has_stages = bool(tally.valid or commit.validate)
        if commit.forget_all:
            self._forget_all()
        if commit.stage is not None:
            self._stage(commit.stage)
        if commit.drop_stage is not None:
            self._drop(self.first_stage + commit.drop_stage)
        # Fold before the new stage becomes valid.  Otherwise its rows could become
        # ordinary ones, which readers see before this commit is published.
        if commit.fold_versions and tally.valid:
            self._fold(commit.fold_versions)
        if commit.insert or commit.remove:
            self._change(commit)
        self._forget_pasts(commit)
        self._bury(commit.burials)
        if commit.validate is not None:
            self._validate(commit.validate)
        for bulk in commit.bulk_seals if has_stages else ():
            self._drop_sealed(bulk)
        tally.serial += 1
        self.space.count(_COMMIT_PAGES)
        record = make_record(commit.state, tally)
        self._actors.store_new()
        store_meta(
            self._connection, "record", encode_record(record, self._actors.vectors)
        )
        self._store_rest(commit.state)
        return record

    def _apply_small(self, commit: Commit) -> Record:
        """Put a small commit in the write buffer's tables, mostly in one statement."""
        tally, state = self._tally, commit.state
        rows = self._pack(commit.insert, 0, lone=commit.lone)
        dots = self._stored_dots(commit.remove)
        self._count_readable(commit, dots, rows)
        removed = self._count_removed(commit, dots)
        self._count_added(rows, 0)
        if (
            commit.forget_pasts
            or commit.forget_ranges
            or commit.burials is not None
            or self._actors.has_new
            or self._differs(state)
        ):
            self._begin()
            self._forget_pasts(commit)
            self._bury(commit.burials)
            self._actors.store_new()
            self._store_rest(state)
        tally.serial += 1
        record = make_record(state, tally)
        encoded = encode_record(record, self._actors.vectors)
        self._fresh += store_small(self._connection, rows, removed, record=encoded)
        scattered = min(len(rows) + len(removed), _FRESH_PAGES)
        self.space.count(_COMMIT_PAGES + scattered + _pages(rows))
        return record

    def _count_removed(self, commit: Commit, dots: list[int]) -> list[int]:
        known = commit.removed
        if not known or DAMAGED in [version.value for version in known]:
            return [row[0] for row in self._count_gone(dots)]
        joined_hash = join_hashes([version_hash(version) for version in known])
        less = -usage_of(known)
        self._tally.count_added(
            0, versions=-len(known), joined_hash=joined_hash, usage=less
        )
        return dots

    def _count_readable(
        self, commit: Commit, dots: list[int], rows: list[AllColumns]
    ) -> None:
        """Count the keys and bytes that a commit changes, before it writes rows."""
        tally, known = self._tally, commit.removed
        is_known = commit.lone and not (tally.valid or commit.fold_versions)
        if is_known and DAMAGED not in [version.value for version in known]:
            added = [(row[0], row[1], len(row[2]), row[7]) for row in rows]
            pairs = zip(dots, known, strict=True)
            gone = [(dot, v.key, len(v.value or b""), v.expires) for dot, v in pairs]
            tally.recount(changed_alone, gone, added)
        else:
            keys = {row[3] for row in self._present(dots)} | {row[1] for row in rows}
            tally.recount(self._readable.changed, keys, dots, rows)

    def _differs(self, state: ReplicaState) -> bool:
        """Whether the parts of the state that are not in the record need storing."""
        last = self._state
        return (
            last is None
            or state.membership is not last.membership
            or state.retired != last.retired
            or state.forgotten is not last.forgotten
        )

    def _store_rest(self, state: ReplicaState) -> None:
        """Store the parts of the state that are not in the record, if they differ."""
        if self._differs(state):
            self._actors.vectors.is_outdated = True
            store_rest(self._connection, state, self._state)

    def _can_wait(self, commit: Commit) -> bool:
        """Whether a commit can use the write buffer: it is small and ordinary."""
        return (
            max(len(commit.insert), len(commit.remove)) <= SMALL_ROWS
            and sum([len(v.value or b"") for v in commit.insert]) <= SMALL_BYTES
            and self._is_ordinary(commit)
            and not self.space.is_sparing
            # Beside an eviction a past decides the winner, and so the count of keys.
            and (commit.lone or not (commit.forget_pasts or commit.forget_ranges))
        )

    def _is_ordinary(self, commit: Commit) -> bool:
        """Whether a commit can update the store's checksum without reading any row."""
        tally = self._tally
        return (
            self._state is not None
            and not (tally.valid or tally.filling or self._garbage)
            and not (commit.stage or commit.validate or commit.forget_all)
            and sum([len(v.value or b"") for v in commit.removed]) <= LARGE_BYTES
        )

    def _move_fresh(self) -> None:
        self._renew_marks()
        if self._fresh or self._backlog is not None:
            move_fresh(self._connection)
            self._moved(None)

    def _move_some(self) -> None:
        self._renew_marks()
        after, stored = self._backlog or 0, self._tally.versions
        self._moved(move_some(self._connection, after, stored=stored))

    def _moved(self, backlog: int | None) -> None:
        self.space.count(2 * self._scattered(self._fresh), removed=self._fresh)
        self._fresh, self._backlog = 0, backlog

    def _renew_marks(self) -> None:
        if not self._tally.filling:
            self.marks.renew()

    def _change(self, commit: Commit) -> None:
        if self._tally.active_fences:
            assert not any(self._tally.claims(v.dot) for v in commit.insert)
        rows = self._pack(commit.insert, 0, lone=commit.lone)
        dots = self._stored_dots(commit.remove)
        self._count_readable(commit, dots, rows)
        # To hash short values takes less time than to look up their rows.
        are_short = all(len(v.value or b"") <= _HASHED_BYTES for v in commit.removed)
        if are_short and self._is_ordinary(commit) and not commit.fold_versions:
            self._delete_counted(self._count_removed(commit, dots))
            self._insert(rows, 0)
            return
        # An inserted version replaces a staged one with the same dot.
        gone = self._delete([row[0] for row in rows] + dots)
        self._insert(rows, 0)
        # Folding a staged version also removes those that it dominates.  The staged
        # ones in "gone" will not be folded any more, so do that in this commit.
        for key in {row[3]: None for row in gone if row[1]}:
            self._drop_dominated(f"{self._visible()} AND key = ?", (key,))

    def _stage(self, part: StagePart) -> None:
        stage = self.first_stage + part.stage
        rows = self._pack(part.versions, stage, lone=False)
        known = set()
        taken = []
        for present in self._present([row[0] for row in rows]):
            dot, where, *_ = present
            if where == stage or self._tally.shows(where):
                known.add(dot)
            else:
                self._tally.mark_incomplete(where)
                taken.append(present)
        self._delete([dot for dot, *_ in taken])
        self._insert([row for row in rows if row[0] not in known], stage)
        if part.relists:
            self._connection.execute("DELETE FROM listed WHERE stage = ?", (stage,))
        if part.live:
            bytes_ = store_listed(
                self._connection, self._actors, stage=stage, live=part.live
            )
            self.space.count(1 + bytes_ // PAGE_BYTES)

    def _drop(self, stage: int) -> None:
        self._tally.drop(stage)
        self._garbage.append(stage)
        self._sweep()

    def _validate(self, validate: ValidateStage) -> None:
        stage = self.first_stage + validate.stage
        self._delete([row[0] for row in self._covered(stage, validate.covered)])
        self._tally.validate(stage, validate.fence)
        if validate.fence is not None:
            self.fences[stage] = validate.fence

    def _forget_pasts(self, commit: Commit) -> None:
        """Drop the pasts that a commit names, and the seals in its ranges."""
        for pasts in [one for one in commit.forget_ranges if one.seals]:
            count, usage = self._uncompacted.drop_seals(pasts)
            # Seals are in neither the checksum nor the count of keys.
            self._tally.count_added(0, versions=-count, joined_hash=0, usage=-usage)
            self.space.count(2 * self._scattered(count), removed=count)
        smaller = sum(map(self._uncompacted.forget_range, commit.forget_ranges))
        if rows := self._stored_dots(commit.forget_pasts):
            encoded = sql.json_list(rows)
            if self._tally.valid:
                # A valid stage may still hold versions that these rows overwrite.
                # Without the rows' pasts nothing would show that.
                select = f"{self._visible()} AND key IN ({sql.KEYS_OF})"
                self._drop_dominated(select, (encoded,))
            keys = set() if commit.lone else {row[3] for row in self._present(rows)}
            until = self._tally.readable.until
            with self._tally.recounting(lambda: self._readable.shown(keys, until)):
                smaller += self._uncompacted.forget(encoded)
        if smaller:
            pages = 1 + 2 * smaller * ROW_BYTES // PAGE_BYTES
            self.space.count(pages, removed=smaller)

    def _bury(self, burials: GraveyardChanges | None) -> None:
        if burials is not None:
            rows = self._uncompacted.bury(burials, ROWS_AT_ONCE)
            self.space.count(1 + burials.emptied + rows * ROW_BYTES // PAGE_BYTES)

    def _covered(self, stage: int, covered: VersionVector) -> list[_Present]:
        found: list[_Present] = []
        for above, upto in self._actors.spans(covered, {}):
            found += self._connection.execute(
                f"SELECT dot, stage, hash, key {sql.STAGED} AND dot > ? AND dot <= ?",
                (stage, above, upto),
            )
        return found

    def _fold(self, count: int) -> None:
        stage, left = next(iter(self._tally.valid.items()))
        if not left:
            self._remove_doomed(stage, count)
            return
        slice_ = self._first_staged(stage, count)
        last, size = slice_[-1][0], sum([row[1] + ROW_BYTES for row in slice_])
        # All visible versions of the keys in this slice, in one statement.
        self._drop_dominated(
            f"{self._visible()} AND key IN (SELECT key {sql.STAGED} AND dot <= ?)",
            (stage, last),
        )
        dots, keys = {row[0] for row in slice_}, [row[2] for row in slice_]
        self._tally.recount(self._readable.folded, keys, dots)
        self._connection.execute(sql.SETTLE, (stage, last))
        moved = self._connection.changes()
        self.space.count(size // PAGE_BYTES)
        if moved:
            self._tally.count_folded(stage, moved)

    def _first_staged(self, stage: int, count: int) -> list[tuple[int, int, str]]:
        """Return dot, length and key of a stage's first rows, up to ``SLICE_BYTES``."""
        rows = list(self._connection.execute(sql.SIZES, (stage, count)))
        return rows[: _fitting([row[1] for row in rows])]

    def _remove_doomed(self, stage: int, count: int) -> None:
        tally, end = self._tally, None
        active = tally.active_fences[stage]
        room, looked, doomed = count * EXAMINED_PER_REMOVED, active.searched, []
        for above, upto in self._actors.spans(active.fence.claim, {}):
            if upto <= looked:
                continue
            [(encoded,)] = self._connection.execute(
                sql.DOTS, (max(above, looked), upto, room)
            )
            dots = msgspec.json.decode(encoded, type=list[int])
            actor = self._actors.name(upto >> COUNTER_BITS)
            for looked in dots:
                if active.fence.dooms((actor, looked & STORED_COUNTER_MAX)):
                    doomed.append(looked)
                if len(doomed) == count:
                    break
            room -= len(dots)
            if not room or len(doomed) == count:
                end = looked
                break
        gone = sorted([row for row in self._present(doomed) if tally.shows(row[1])])
        if (fitting := _fitting([row[4] for row in gone])) < len(gone):
            end = gone[fitting - 1][0]
        self._remove([row[:4] for row in gone[:fitting]])
        tally.count_searched(stage, end)
        if end is None:
            del self.fences[stage]
            self._garbage.append(stage)

    def _visible(self) -> str:
        stages = ", ".join(map(str, (0, *self._tally.valid)))
        return f"{sql.OF_STAGES} ({stages})"

    def _drop_dominated(self, select: str, parameters: tuple[object, ...]) -> None:
        antichains = defaultdict(list)
        fences = self._tally.active_fences
        for dot, stage, hash_, key, past in self._connection.execute(
            select, parameters
        ):
            if not (fences and self._tally.dooms(self._actors.named(dot))):
                antichains[key].append(((dot, stage, hash_, key), past))
        several = [siblings for siblings in antichains.values() if len(siblings) > 1]
        self._remove([row for s in several for row, _ in s if self._is_covered(row, s)])

    def _drop_sealed(self, bulk: BulkSeal) -> None:
        """Remove all that a bulk seal replaces; no row is left that would hide it."""
        select = f"{self._visible()} AND key IN ({sql.EACH})"
        rows = self._connection.execute(select, (sql.json_list(bulk.keys),))
        past, named = bulk.version.past, self._actors.named
        self._remove([row[:4] for row in list(rows) if covers(past, named(row[0]))])

    def _remove(self, rows: list[_Present]) -> None:
        """Remove visible rows that no commit has named."""
        if rows:
            tally, dots = self._tally, [row[0] for row in rows]
            keys = {row[3] for row in rows}
            tally.recount(self._readable.changed, keys, dots)
            self._delete(dots)

    def _is_covered(
        self, row: _Present, siblings: Sequence[tuple[_Present, bytes | None]]
    ) -> bool:
        # Skip the version itself: its own past may cover its dot (in a batch).
        dot = self._actors.named(row[0])
        return any(
            other is not row and covers(self._actors.unpack_past(past)[0], dot)
            for other, past in siblings
        )

    def _forget_all(self) -> None:
        # Readers see the old rows until this commit is published.
        self.marks.postpone()
        self.pieces.delete_all_rows()
        self._connection.execute("DELETE FROM listed")
        self._connection.execute("DELETE FROM gone")
        self.fences = {}
        self._tally.forget_all()
        self._garbage = []

    def _sweep(self) -> None:
        rows = SWEEP_ROWS
        while rows and self._garbage:
            stage = self._garbage[0]
            count = len(self._first_staged(stage, rows))
            self._connection.execute(sql.DELETE_SLICE, (stage, count))
            self.space.count(self._scattered(count), removed=count)
            rows -= count
            if self._first_staged(stage, 1) or not drop_listed(self._connection, stage):
                return
            self._garbage = self._garbage[1:]

    # Rows.

    def _pack(
        self, versions: Sequence[Version], stage: int, *, lone: bool
    ) -> list[AllColumns]:
        if has_eviction(versions):
            self._uncompacted.note_evictions()
        packed = [self._actors.pack(version, stage) for version in versions]
        # Until a stage is folded, a key without siblings may have dominated rows.
        if not lone or self._tally.valid:
            self.marks.mark([row[8] for row in packed])
        packed = hide_late(packed, self.front)
        # A version may be there twice; keep one row per dot.
        return list({row[0]: row for row in packed}.values())

    def _stored_dots(self, dots: Iterable[Dot]) -> list[int]:
        return [row for dot in dots if (row := self._actors.dot(dot)) is not None]

    def _present(self, dots: list[int]) -> list[_Sized]:
        if not dots:
            return []
        [(rows,)] = self._connection.execute(sql.PRESENT, (sql.json_list(dots),))
        return msgspec.json.decode(rows, type=list[_Sized])

    def _count_gone(self, dots: list[int]) -> list[_Sized]:
        """Take these rows out of the store's checksum and counts; return them."""
        rows = self._present(dots)
        ordinary = [row for row in rows if not row[1]]
        self._tally.count_added(
            0,
            versions=-len(ordinary),
            joined_hash=join_hashes([row[2] for row in ordinary]),
            usage=-measure([row[3:] for row in ordinary]),
        )
        for row in rows:
            if row[1]:
                self._tally.count_removed(
                    row[1], row[2] & HASH_MASK, measure([row[3:]])
                )
        return rows

    def _count_added(self, rows: list[AllColumns], stage: int) -> None:
        joined_hash = join_hashes([row[6] for row in rows])
        usage = measure([(row[1], len(row[2]), row[7]) for row in rows])
        self._tally.count_added(
            stage, versions=len(rows), joined_hash=joined_hash, usage=usage
        )

    def _delete(self, dots: list[int]) -> list[_Sized]:
        """Remove the rows of these dots, and return those that were there."""
        rows = self._count_gone(dots)
        self._delete_counted([row[0] for row in rows])
        return rows

    def _delete_counted(self, dots: list[int]) -> None:
        if dots:
            self.space.count(2 * self._scattered(len(dots)), removed=len(dots))
            self._connection.execute(sql.DELETE_DOTS, (sql.json_list(dots),))

    def _insert(self, rows: list[AllColumns], stage: int) -> None:
        if not rows:
            return
        self._count_added(rows, stage)
        stored = [r if len(r[2]) <= LARGE_BYTES else self._attach(r) for r in rows]
        sql.insert_rows(self._connection, sql.INSERT, stored, ROWS_AT_ONCE)
        self.space.count(_pages(rows) + self._scattered(len(rows)))

    def _attach(self, row: AllColumns) -> tuple[object, ...]:
        """Store a row's large value in pieces; return the row that refers to them."""
        label = row_label(row[0], row[7], row[6])
        return *row[:2], self.pieces.attach(row[2], label), *row[3:]

    def _scattered(self, rows: int) -> int:
        # Estimates how many leaf pages of the key index hold this many random keys.
        leaves = 1 + self._tally.versions // _KEYS_OF_LEAF
        return math.ceil(leaves * -math.expm1(-rows / leaves))


def _fitting(lengths: list[int]) -> int:
    """Return how many of these values a slice takes: at least one."""
    sizes = list(accumulate(length + ROW_BYTES for length in lengths))
    return min(bisect_left(sizes, SLICE_BYTES) + 1, len(sizes))


def _pages(rows: list[AllColumns]) -> int:
    return sum([len(row[1]) + len(row[2]) + ROW_BYTES for row in rows]) // PAGE_BYTES
