"""
Garbage collection of the rows that no list or stream refers to any more (R42).

A pop removes its own rows.  DEL, an expiry or a large trim change only the key's value,
and leave the rows to this sweeper, at the replica that writes seals (R9).  A node at
its cap cannot wait for that, and sweeps for itself (R45).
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
"""Limit for the rows that one slice examines, and how many a seek counts as."""
NOTED_MAX = 50_000
"""With more changed lists than this, the sweeper goes through all rows instead."""


class RowSweeper:
    """
    Seals the rows of removed elements, in slices; it skips the rows that are in use.
    """

    def __init__(
        self, runtime: Runtime, replica_set: ReplicaSet, able: Callable[[], bool]
    ) -> None:
        """
        The first sweep goes through all rows.

        :param able: returns whether this node may write seals now.
        """
        self._runtime, self._replica_set, self._able = runtime, replica_set, able
        self._due: dict[str, tuple[VersionVector, str]] = {ROWS: (EMPTY, ROWS)}
        """For each prefix of rows to sweep: the writes that every member must have
        first, and the key at which the sweep goes on."""
        self._running = False
        self._hurried = {ROWS: ROWS}
        """The same for ``hurry``, which waits for no member."""

    def committed(self, commit: Commit) -> None:
        """Note the lists whose rows a durable commit may have left unused."""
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
        """Note for ``hurry`` that a list may have lost elements."""
        if len(self._hurried) > NOTED_MAX:
            self._hurried = {ROWS: ROWS}
        elif self._runtime.settings.data_bytes_max:
            self._hurried.setdefault(rows_of(head), rows_of(head))

    def hurry(self) -> bool:
        """
        Sweep one slice without waiting for other members: the node is at its cap.

        :returns: whether rows were removed, or more are to be examined.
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
        """Sweep the lists whose changes every member has, unless a sweep is running."""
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
        Scan the rows of one list from ``first``, until a long run of rows in use or the
        work limit.

        :returns: the unused rows; where to go on, None at the end; and the work done,
            in rows.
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
