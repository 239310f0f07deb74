"""
Builds the summaries (size and order) of large collections in the background, in slices.

A large hash, set or sorted set is stored in pages, and its summary exists only in
memory.  A command such as ``HLEN`` needs the summary, but to read all pages at once
would block the node.  So the command waits while this module builds it.

A summary that a command waits for is built first.  All other summaries are built ahead
of need, and kept up to date, at the primary and at the replica that would take over
from it.  The summarizer also passes the streams that it finds to ``ConsumerLag``.

Take a client that loads a set with ``SADD`` of 500 members each.  Names are hashed, so
each command rewrites most pages, and undoes the work on the summary.  So the work ahead
is postponed while writers rewrite half of a collection in each beat, unless commands
use its summary.  What is left to do afterwards takes about as long as those writes.
``test_a_load_is_summarized_once`` in ``resp/test_pages.py`` plays the case.

Rules: R47, pages; R52, long steps.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.crdt.contents import ValueKind, has_rows, is_paged
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.keys.rows import ROWS, head_of, rows_of
from twisted_kvs.core.pages.summaries import LARGE_KEPT_US, Summary
from twisted_kvs.core.pages.tree import PageTree
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.versions import Version
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.timer import Timer

from .consumer_lag import ConsumerLag

_CHANGED_KEYS_MAX = 10_000
"""With more changed collections than this, the node searches all rows instead."""
_WANTED_PAUSE_S, _AHEAD_PAUSE_S = 0.001, 0.003
"""The pauses between slices while commands wait, and while no command waits."""
_SLICES = 4
"""A slice reads a quarter of the pages that a step may read, because another client may
have to wait for three slices."""
_CHANGED_STEPS_MAX = 8
"""A slice rereads the pages that writers have changed, up to the pages of this many
steps.  That is more than writers can change in one turn without a long step."""
_HEAD_LEAVES = 2
"""Finding and reading a collection's head (its top record) costs as much as reading
this many leaf pages."""


@define(eq=False, repr=False, slots=False)
class Summarizer:
    """Completes summaries from the durable state, one slice in a turn."""

    _runtime: Runtime
    _members: Members
    _replica: Replica
    _primary_order: PrimaryOrder
    _consumer_lag: ConsumerLag
    _on_ready: Callable[[str], None]
    """Called with a key when the summary that a command waits for is complete."""

    def __attrs_post_init__(self) -> None:
        self._antichains = self._replica.antichains
        self._summaries = self._replica.antichains.summaries
        self._summaries.when_wanted(self._hurry)
        self._page_size = self._runtime.settings.page_size
        self._memory = self._runtime.settings.memory
        self._changed: dict[str, None] = {}
        self._postponed: dict[str, None] = {}
        self._written = defaultdict[str, set[str]](set)
        """By key, the rows that were written since the last beat."""
        self._written_before: dict[str, int] = {}
        """By key, how many rows were written in the beat before."""
        self._search_cursor: str | None = ROWS
        """The row at which the search for collections goes on; None: it has ended."""
        self._timer = Timer(self._runtime.clock)
        self._stopped = False

    def committed(self, commit: Commit) -> None:
        """Note the collections that a durable commit has changed or removed."""
        if commit.validate is not None or len(self._changed) > _CHANGED_KEYS_MAX:
            self._changed, self._search_cursor = {}, ROWS
        for row in [one.key for one in commit.insert if one.key[0] == ROWS]:
            self._written[head_of(row)].add(row)
        for versions in commit.removed, commit.insert:
            for version in versions:
                if not has_rows(version.value):
                    continue
                if is_paged(version.value):
                    self._changed[version.key] = None
                elif isinstance(version, Version) and version.kind is ValueKind.STREAM:
                    self._consumer_lag.track(version)

    def beat(self) -> None:
        self._written_before = {key: len(rows) for key, rows in self._written.items()}
        self._written.clear()
        self._changed |= self._postponed
        self._postponed = {}
        if self._changed or self._search_cursor:
            self._schedule(_AHEAD_PAUSE_S)

    def stop(self) -> None:
        self._stopped = True
        self._timer.cancel()

    def _hurry(self) -> None:
        self._schedule(_WANTED_PAUSE_S)

    def _schedule(self, pause_s: float) -> None:
        if not self._stopped:
            self._timer.start(pause_s, self._work)

    def _work(self) -> None:
        wanted_keys = self._summaries.wanted
        leaves = max(self._page_size.summarized // _SLICES, 1)
        if wanted_keys:
            # Round-robin, so that a small collection does not wait for a large one.
            del wanted_keys[key := next(iter(wanted_keys))]
            if self._refresh(key, leaves, is_wanted=True):
                self._on_ready(key)
            else:
                wanted_keys[key] = None
            self._schedule(_WANTED_PAUSE_S)
            return
        if not self._is_primary_or_next():
            self._search_cursor = ROWS
            for key in [k for k in self._changed if self._summaries.find(k)]:
                self._pages(key)
            self._changed.clear()
            return
        for _ in range(max(leaves // _HEAD_LEAVES, 1)):
            if (found := self._next_key()) is None:
                return
            if not self._refresh(found, leaves, is_wanted=False):
                self._changed[found] = None
                break
            if self._summaries.find(found):
                break
        self._schedule(_AHEAD_PAUSE_S)

    def _is_primary_or_next(self) -> bool:
        """Whether this node is a primary, or next in line."""
        orders = self._primary_order, self._primary_order.of(self._members.sites.own)
        return any(self._members.me in order.queue()[:2] for order in orders)

    def _next_key(self) -> str | None:
        if self._changed:
            del self._changed[key := next(iter(self._changed))]
            return key
        first, self._search_cursor = self._search_cursor, None
        for row in self._antichains.durable_rows.stored(first, 1) if first else ():
            if row.startswith(ROWS):
                self._search_cursor = rows_of(head_of(row)) + "\x7f"
                return head_of(row)
        return None

    def _pages(self, key: str) -> PageTree | None:
        """Return the pages of a key; if it has no pages, drop its summary."""
        antichains = self._antichains
        values, siblings = antichains.values, antichains.durable(key)
        may_be_paged = any(is_paged(one.value) for one in siblings)
        shown = (
            values.shown(siblings, wall_us=self._runtime.wall_us())
            if may_be_paged
            else None
        )
        if shown and is_paged(shown.value):
            head = State.of(shown.value)
            return PageTree(
                key, head, values.reading(antichains.durable), antichains.durable_rows
            )
        if shown:
            self._consumer_lag.track(shown)
        self._summaries.drop(key)
        return None

    def _refresh(self, key: str, leaves: int, *, is_wanted: bool) -> bool:
        """Work on the summary of a key; return whether that is done."""
        summaries, commit = self._summaries, self._antichains.durable_rows.commit
        assert commit is not None
        # Ignore damage: a command that meets it is sent to another replica.
        with suppress(ValueDamaged):
            if (pages := self._pages(key)) is None:
                return True
            is_large = pages.paging.count > self._page_size.large_count
            has_room = (
                summaries.size_bytes < self._memory.summaries_bytes
                or summaries.find(key)
            )
            if not is_wanted and is_large and self._is_being_rewritten(pages):
                self._postpone(key)
            elif is_wanted or (is_large and has_room):
                ranked = not is_wanted and pages.head.kind is ValueKind.ZSET
                summary = summaries.of(pages, ranked=ranked)
                summary.follow(pages, commit())
                if is_wanted:
                    return self._outrun_writers(pages, summary, leaves)
                return summaries.refresh(pages, summary, leaves)
        return True

    def _is_being_rewritten(self, pages: PageTree) -> bool:
        """Whether writers would undo the work on a summary that no command uses."""
        key, paging, size = pages.key, pages.paging, self._page_size
        summary = self._summaries.find(key)
        if summary and self._runtime.wall_us() - summary.used_us < LARGE_KEPT_US:
            return False
        # Pages are about half full, so this is half of their number.
        half = max(paging.count // (size.items or 1), paging.size // size.size)
        written = len(self._written.get(key, ())), self._written_before.get(key, 0)
        return max(written) >= half

    def _postpone(self, key: str) -> None:
        self._postponed[key] = None
        if summary := self._summaries.find(key):
            # One walk through all pages is quicker than a search for most of them.
            summary.dirty.add("")

    def _outrun_writers(self, pages: PageTree, summary: Summary, leaves: int) -> bool:
        """
        Read a slice, plus as many pages as writers have changed since the last slice.
        Otherwise busy writers could keep the summary from ever being complete.
        """
        changed = max(len(summary.dirty) - summary.backlog, 0) * summary.leaf_cost
        budget = leaves + min(changed, _CHANGED_STEPS_MAX * self._page_size.summarized)
        is_done = self._summaries.refresh(pages, summary, budget)
        summary.backlog = math.inf if is_done else len(summary.dirty)
        return is_done
