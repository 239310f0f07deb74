"""
Garbage collection of the rows (internal keys that hold the elements of a list or
stream) that no list or stream refers to any more (R42).

A pop removes its own rows.  DEL, an expiry or a large trim change only the key's value,
and leave the rows to this sweeper, at the replica that writes final tombstones (seals,
R9).  A node at its data size limit cannot wait for that, and sweeps for itself (R45).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable

from twisted.internet.defer import ensureDeferred
from twisted.internet.task import deferLater

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import EMPTY, VersionVector, leq
from twisted_kvs.core.crdt.contents import kind_of
from twisted_kvs.core.crdt.join import spare_stale_pushes
from twisted_kvs.core.crdt.lanes import (
    join_lanes,
    overlaps,
    parse_row_name,
    row_name,
    row_numbers,
)
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.errors import DiskFull, ValueDamaged
from twisted_kvs.core.replica.eviction import seal_rows
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.rows import ROWS, head_of, rows_of
from twisted_kvs.core.values import DAMAGED, merges
from twisted_kvs.core.versions import has_any_value

from .replica_set import ReplicaSet

SLICE_ROWS, SEEK_ROWS = 200, 4
"""The work limit for one slice of the garbage collection of list and stream elements,
in rows (internal keys that hold elements) examined; and how many rows one seek in the
store counts as."""
NOTED_MAX = 50_000
"""How many changed lists and streams are remembered for the garbage collection of their
removed elements.  With more, the stored elements of all lists and streams are scanned
instead."""


class RowSweeper:
    """
    Garbage-collects the removed elements of lists and streams: deletes their rows (the
    internal keys that hold them) in slices, and skips the rows in use.
    """

    def __init__(
        self, runtime: Runtime, replica_set: ReplicaSet, able: Callable[[], bool]
    ) -> None:
        """
        Schedule a first garbage collection that scans the stored elements of all lists
        and streams for unused ones.

        :param able: returns whether this node may write final tombstones (seals) now.
        """
        self._runtime, self._replica_set, self._able = runtime, replica_set, able
        self._due: dict[str, tuple[VersionVector, str]] = {ROWS: (EMPTY, ROWS)}
        """The lists and streams whose removed elements await garbage collection, by the
        prefix of their internal keys.  For each: a version vector of the writes that
        all members must have before the collection starts, and the key at which its
        scan of the store continues."""
        self._running = False
        self._hurried = {ROWS: ROWS}
        """The lists and streams whose removed elements are garbage-collected at once
        (by ``hurry``) if the node reaches its data size limit.  Maps the prefix of each
        one's internal keys to the key at which the scan of the store continues."""

    def committed(self, commit: Commit) -> None:
        """
        Schedule garbage collection for the lists and streams in which a durable commit
        may have left stored elements unused.
        """
        vv = commit.state.vv
        if commit.validate is not None or len(self._due) > NOTED_MAX:
            self._due = {ROWS: (vv, ROWS)}
            self._hurried = {ROWS: ROWS}
        # A concurrent delete is a new sibling, and removes no version.
        for version in (*commit.removed, *commit.insert):
            if version.value and kind_of(version.value).is_sequence:
                self._note(rows_of(version.key), vv)
                self.changed(version.key)
        for version in commit.insert:
            if version.key[0] == ROWS and version.value:
                self._note(rows_of(head_of(version.key)), vv)

    def _note(self, prefix: str, vv: VersionVector) -> None:
        self._due[prefix] = self._due.get(prefix, (vv,))[0], prefix

    def changed(self, head: str) -> None:
        """
        Note that elements may have been removed from a list or stream, so that they are
        garbage-collected at once if the node reaches its data size limit.
        """
        if len(self._hurried) > NOTED_MAX:
            self._hurried = {ROWS: ROWS}
        elif self._runtime.settings.data_bytes_max:
            self._hurried.setdefault(rows_of(head), rows_of(head))

    def hurry(self) -> bool:
        """
        Garbage-collect one slice of removed list and stream elements now, without
        waiting for other members, because the node is at its data size limit.

        :returns: whether stored elements were deleted, or more are to be examined.
        """
        replica, room, freed = self._replica_set.replica, SLICE_ROWS, False
        while self._hurried and room > 0:
            prefix, first = self._hurried.popitem()
            unused, rest, examined = self._examine(prefix, first, replica.applied.floor)
            seal_rows(replica, unused)
            room, freed = room - examined, freed or bool(unused)
            if rest is not None:
                self._hurried[prefix] = rest
        return freed or bool(self._hurried)

    def start(self, stable: VersionVector) -> None:
        """
        Start the garbage collection of removed elements for the lists and streams whose
        changes every member has (``stable``), unless it is running already.
        """
        due = [prefix for prefix, (vv, _) in self._due.items() if leq(vv, stable)]
        if due and not self._running:
            self._running = True
            ensureDeferred(self._sweep(due, stable))

    async def _sweep(self, prefixes: list[str], stable: VersionVector) -> None:
        replica_set, runtime = self._replica_set, self._runtime
        prefix, first, room = "", None, SLICE_ROWS
        try:
            while self._able() and (first or prefixes):
                if first is None:
                    prefix = prefixes.pop()
                    first = self._due.pop(prefix, (EMPTY, prefix))[1]
                unused, first, examined = self._examine(prefix, first, stable)
                if unused:
                    replica_set.replica.seal(unused)
                    replica_set.committer.kick()
                if (room := room - examined) <= 0:
                    room, commit = SLICE_ROWS, replica_set.replica.last_commit
                    await replica_set.committer.durable(commit, with_others=True)
                    await deferLater(runtime.clock, runtime.settings.compact_pause_s)
        except DiskFull:
            prefix = first = ROWS
        finally:
            self._running = False
            if first is not None:
                self._due.setdefault(prefix, (EMPTY, first))

    def _examine(
        self, prefix: str, first: str, stable: VersionVector
    ) -> tuple[list[str], str | None, int]:
        """
        Scan the rows (internal keys that hold elements) of one list or stream for
        unused ones, from the key ``first`` until a long run of rows in use or the work
        limit.

        :returns: the unused rows; the key at which to continue, None at the end; and
            the work done, in rows.
        """
        replica = self._replica_set.replica
        unused, own, states, count = list[str](), "", None, SEEK_ROWS
        for key, siblings in replica.antichains.lister(values=False, applied=True)(
            first
        ):
            if not key.startswith(prefix):
                break
            if (count := count + 1) > SLICE_ROWS or not key.startswith(own):
                return unused, key, count
            if not own:
                own, states = rows_of(head_of(key)), self._states(head_of(key))
                lanes = join_lanes(states or [])
            if states is None or not has_any_value(siblings):
                continue
            name, number = parse_row_name(key[len(own) :])
            runs, numbers = (
                lanes[name].runs if name in lanes else [],
                row_numbers(name, number),
            )
            if overlaps(runs, numbers):
                stop = runs[bisect_right(runs, number) | 1]
                if stop - number > SLICE_ROWS // 10 * len(numbers):
                    return unused, own + row_name(name, stop), count + len(runs) // 20
            elif all(leq(one.upto, stable) for one in siblings):
                unused.append(key)
            elif any(one.history.lanes.get(name, 0) > number for one in states):
                unused.append(key)  # The list has had this row, and has emptied it.
            else:
                # A row that returns (R28) may arrive before the value that names it.
                self._note(own, replica.durable.vv)
        return unused, None, count

    def _states(self, head: str) -> list[State] | None:
        """Return the siblings of a key that are CRDTs; None if one is unreadable."""
        values = [
            one.value for one in self._replica_set.replica.antichains.applied(head)
        ]
        try:
            states = [State.of(value) for value in values if merges(value)]
        except ValueDamaged:
            return None
        spare_stale_pushes(states)
        return None if DAMAGED in values else states
