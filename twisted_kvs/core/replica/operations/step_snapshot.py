"""
Keeps a slow transaction or script atomic while the node serves other clients.

A step is one Redis command, script or transaction.  Redis blocks all clients while one
runs.  Here a long step pauses every few milliseconds, so keys can change under it::

    long step     GET k      "old"
    over HTTP     k = http
    long step     GET k      "http": the step has seen two moments

So the step reads through a snapshot.  The snapshot copies nothing at first, and keeps
the former siblings of each key that changes.  Both reads return ``old``.

That is not enough for a step that writes.  If another Redis client ran ``APPEND k er``
meanwhile, the step would build on ``old``, and commands would not be linearizable.  So
such a step also locks the keys that it looks up, and other steps wait before they write
these keys.  As long as no locked key changes, the snapshot advances to the present.  So
the step takes effect as if it had run at its end.

Plain HTTP writes, replication and compaction wait for no lock.  If they change a locked
key, as above, the snapshot stops advancing.  The step is then like a replica in a
partition: its writes are concurrent with these changes.

The former siblings are outlines.  The store holds their long values on disk until the
snapshot advances or ends.

``requests/execution/long_steps.py`` makes one snapshot for each long step.
``PendingSiblings`` reports each change of a key to ``changing``.

The cases are ``test_plain_http_write`` and ``test_writers_wait`` in
``resp/test_long_steps.py``.  All cases:
``docs/internals/protocol/long-steps.md``.

Rules: R7, a pull is one atomic delta; R52, long steps.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice

from sortedcontainers import SortedDict

from twisted_kvs.core.gc.clears import KeyRange
from twisted_kvs.core.keys.rows import ROWS, head_of, is_internal, rows_of
from twisted_kvs.core.pages.tree import RowIndex
from twisted_kvs.core.replica.pending import (
    KeyFilter,
    PendingSiblings,
    first_searched,
    size_of,
    valued,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Outline, Outlines, Version


class MustRestart(Exception):
    """A long step must begin again; it keeps its locks."""


class StepSnapshot:
    """One long step's snapshot of the keys, and its locks."""

    def __init__(self, replica: Replica, *, locks: bool, former_bytes_max: int) -> None:
        """
        :param former_bytes_max: limit for the former siblings that the snapshot keeps;
            above it, the snapshot is invalid (``is_void``).
        """
        self._replica, self.locks = replica, locks
        self._former_bytes_max = former_bytes_max
        self._present: PendingSiblings = replica.antichains
        self.rows = RowIndex(self._row_names)
        self._locked: dict[str, bool] = {}
        """For each key, whether it is known to have no versions."""
        self._patterns: dict[object, Callable[[str], bool]] = {}
        self._former: SortedDict[str, Outlines] = SortedDict()
        self._written_by_steps: set[str] = set()
        """The keys that other steps have written since the snapshot's moment.  Unlike
        other writes, these must not be concurrent with this step."""
        self._cleared: list[KeyRange] = []
        """The ranges that were flushed since the snapshot's moment.  It keeps no former
        siblings of these, so a step that reads one must begin again."""
        self.restart()

    def restart(self) -> None:
        """Show the present, for a step that begins again; the locks stay."""
        self._locked = dict.fromkeys(self._locked, False)
        self._searched: set[str] = set()
        """The prefixes under which the step has searched or counted keys."""
        self._stages: set[int] = set()
        """The unfinished stages (large deltas, stored but not yet visible) that the
        snapshot has seen from their first part on."""
        self.is_behind = self.is_void = self.is_fixed = False
        """``is_behind``: a locked key has changed, so the snapshot stops advancing.
        ``is_void``: the snapshot is invalid, and the step must begin again.
        ``is_fixed``: the step has begun to create its versions."""
        self._advance()
        if not self.locks:
            # A read shows the durable state.
            self.frontier = self._replica.durable
            for key in self._present.pending_keys():
                self._keep_former(key, self._present.durable(key))
            self._cleared = [one.range for one in self._present.clears.pending]

    def void(self) -> None:
        """Make the snapshot invalid; it keeps no more former values."""
        self.is_void = True

    def freeze(self) -> None:
        """Stop advancing, because the step begins to create its versions."""
        self.is_fixed = True

    def resume(self) -> None:
        """
        Advance to the present if possible; call this before each slice of the step.
        """
        if self.locks and not (self.is_behind or self.is_fixed or self._stages):
            self._advance()

    def _advance(self) -> None:
        self.frontier, self.had_all = self._replica.applied, self._replica.has_all()
        self.release()
        self._written_by_steps.clear()
        self._cleared = []

    def release(self) -> None:
        """Drop the former siblings; call this at the end of the step."""
        self._former.clear()
        self.former_bytes = 0
        self._present.values.release(self)

    # Reads.

    def siblings(self, key: str) -> Outlines:
        """Return the siblings of a key, without locking it."""
        if self._cleared and any(key in keys for keys in self._cleared):
            raise MustRestart
        if self._locked.get(key):
            return ()
        if (former := self._former.get(key)) is not None:
            return former
        return self._present.applied(key)

    def load(self, outline: Outline) -> Version:
        """
        Return a sibling with its value, also if the step has paused since its lookup.

        :raises MustRestart: if the snapshot has advanced past that sibling.
        """
        if isinstance(outline, Version):
            return outline
        key, present = outline.key, self._present
        for one in (
            *self._former.get(key, ()),
            *present.applied(key),
            *present.durable(key),
        ):
            if one.dot == outline.dot:
                return present.values.load(one if isinstance(one, Version) else outline)
        raise MustRestart

    def has_changed_rows(self, key: str) -> bool:
        """Return whether the rows of a key differ from the present ones."""
        prefix = rows_of(key)
        return bool(next(self._former.irange(prefix), "").startswith(prefix))

    def unstored_keys(self) -> list[str]:
        """Return all keys whose siblings may differ from the durable ones."""
        return [*self._present.pending_keys(), *self._former]

    def _row_names(self, first: str, count: int) -> list[str]:
        return self._merged(
            self._present.durable_rows.stored(first, count), first, count
        )

    def _merged(self, stored: list[str], first: str, count: int) -> list[str]:
        # Each batch of keys needs its own query, because no cursor of the store may
        # stay open while the step pauses.
        pending = [key for key in self._present.pending_keys() if key >= first]
        former = islice(self._former.irange(first), count)
        return sorted({*stored, *pending, *former})[:count]

    def search(
        self, prefix: str, choose: KeyFilter, wall_us: int, after: str
    ) -> Iterator[tuple[str, Outlines]]:
        """Yield the chosen keys with a prefix, as ``PendingSiblings.search`` does."""
        first = first_searched(prefix, after)
        while first.startswith(prefix):
            stored = self._present.names(first, wall_us)
            if not (batch := self._merged(stored, first, len(stored) or 500)):
                return
            keys = choose([key for key in batch if key.startswith(prefix)])
            self._present.prepare(keys)
            yield from ((key, self.siblings(key)) for key in keys)
            first = batch[-1] + "\0"

    # Locks.

    def lock(self, key: str) -> Outlines:
        """
        Return the siblings of a key, and lock it.  Its rows, the internal keys with the
        parts of a large value, share the lock.
        """
        siblings = self.siblings(key)
        # Stop advancing if the key has changed while a stage held the snapshot back.
        self.is_behind |= self.locks and key in self._former
        if self.locks and key[0] != ROWS:
            self._locked[key] = not siblings
        return siblings

    def lock_pattern(
        self, name: object, matches: Callable[[str], bool], prefixes: Collection[str]
    ) -> None:
        """Lock all keys that KEYS or SCAN would find, also future ones."""
        self._searched.update(prefixes)
        self.is_void |= any(
            keys.overlaps(p) for keys in self._cleared for p in prefixes
        )
        if self.locks:
            self._patterns[name] = matches
            self.is_void |= any(map(matches, self._written_by_steps))
            self.is_behind = self.is_behind or any(map(self.holds, self._former))

    def holds(self, key: str) -> bool:
        """Return whether a key is locked, by its name or by a pattern."""
        if is_internal(key):
            return (head_of(key) if key[0] == ROWS else key) in self._locked
        return key in self._locked or any(test(key) for test in self._patterns.values())

    def unlock(self) -> None:
        self._locked, self._patterns = {}, {}

    def is_overtaken(self, key: str) -> bool:
        """Return whether another step has written a key since the snapshot's moment."""
        return key in self._written_by_steps

    # What happens to the replica meanwhile.

    def ordering(self, keys: Iterable[str]) -> None:
        """Record that another step writes these keys, which are not locked."""
        if self.locks:
            self._written_by_steps.update([key for key in keys if not is_internal(key)])

    def changing(self, key: str, before: Outlines, after: Outlines) -> None:
        """Keep the former siblings of a key that changes."""
        new = [one for one in after if all(one.dot != old.dot for old in before)]
        if valued(before) != valued(after) or not all(one.is_seal for one in new):
            self._keep_former(key, before)

    def clearing(self, keys: KeyRange) -> None:
        """Record that a flush has deleted a range of keys."""
        self._cleared.append(keys)
        self.is_void |= any(map(keys.overlaps, self._searched))
        self.is_void |= any(key in keys for key in self._locked)

    def _keep_former(self, key: str, before: Outlines) -> None:
        self.is_behind = self.is_behind or self.holds(key)
        if self.is_void or key in self._former:
            return
        before = self._present.values.hold(self, before)
        self._former[key] = before
        self.former_bytes += size_of(key, before)
        self.is_void = self.former_bytes > self._former_bytes_max

    def staging(self, stage: int, keys: Collection[str], *, is_first: bool) -> None:
        """Record a part of a stage.  Its keys count as changed from now on."""
        if is_first:
            self._stages.add(stage)
        if stage in self._stages:
            self._present.prepare(keys)
            for key in keys:
                self._keep_former(key, self._present.applied(key))

    def end_stage(self, stage: int, *, is_valid: bool) -> None:
        """Record that a stage has become visible, or was dropped."""
        self.is_void |= is_valid and stage not in self._stages
        self._stages.discard(stage)
