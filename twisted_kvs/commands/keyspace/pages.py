"""
Lets a command change a large hash, set or sorted set without rewriting all of it.

A small collection is one value, and each change stores and replicates the whole value.
For a set ``k`` of 12,000 members, ``SADD k x`` would then write 12,001 members to the
disk of every replica.  A key for each member would make that write small, but
``SMEMBERS`` would take about twenty times as long.

So a collection of more than 128 items, or of many bytes, moves into pages: internal
keys with up to 64 items each.  The hash of an item's name, as digits in base 4, is its
path.  The page ``"21"`` has the items whose path begins with 21.  When it is full, it
is split into ``"210"`` to ``"213"``, so the pages form a tree.  The key ``k`` itself
holds only a small record, the head, with the type, the TTL and the name of the tree.
``SADD k x`` then writes two values, one page and the head, of under 2,500 bytes in all.

Each page is a CRDT, and a read merges all pages on an item's path.  So one side of a
partition may split a page while the other side changes it.  If both sides move the
value into pages, it has two trees, and later changes move all pages into the older one.

A count in the head would be wrong after a merge.  So ``SCARD`` and ``ZRANK`` use a
summary, the size and order that each node derives from the pages and keeps in memory.
While a large summary is being built, they raise ``NotReady``, and are sent again.

``Keyspace`` opens a ``PagedItems`` to read such a value, and a ``PagedDraft`` to change
it.  When the step (a command, transaction or script) ends, it calls ``finish``.

The example is ``test_change_is_small`` in ``resp/test_pages.py``.
All cases: ``docs/internals/protocol/pages.md``.

Rules: R31, renewals; R36, pub/sub and keyspace notifications; R47, pages;
R63, TTLs of fields.
"""

from __future__ import annotations

import math
from bisect import insort
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import chain, islice
from typing import TypeAlias

from twisted_kvs.commands.meter import BYTE_US, ITEM_US, KEY_US, STEP_US_MAX
from twisted_kvs.commands.node_state.step_context import (
    SEALED,
    Edit,
    KeyValue,
    StepContext,
)
from twisted_kvs.commands.step_values import StepValues
from twisted_kvs.core.causality import covers
from twisted_kvs.core.crdt.cells import expiry_of
from twisted_kvs.core.crdt.contents import Expiries, Items, ValueKind
from twisted_kvs.core.crdt.draft import BYTES_MAX, ITEMS_MAX, Draft
from twisted_kvs.core.crdt.heads import ADDED, DEPTH_MAX
from twisted_kvs.core.crdt.numbers import Number
from twisted_kvs.core.crdt.ranking import Ranking
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.keys.rows import INTERNAL_VALUE, rows_of
from twisted_kvs.core.pages.paths import (
    DIGITS,
    following,
    is_full,
    parse_page_name,
    quarters,
)
from twisted_kvs.core.pages.summaries import Summaries, Summary
from twisted_kvs.core.pages.tree import NotReady, PageTree
from twisted_kvs.core.replica.crdt_editor import may_need_tidying
from twisted_kvs.core.values import EMPTIED

READ_US, WRITE_US, _NAME_US = 30, 40, 3
"""The cost of reading a page, of encoding one, and of finding a name's page."""
_CHANGE_US = 400
"""The overhead of a command that changes pages, including the update of the summary."""
_PAGE_BYTES, _DECODED_FACTOR = 1500, 4
"""The memory of a decoded page: a fixed part, and a multiple of its stored size."""
CLEARED_PAGES_MAX = 4096
"""A delete keeps the totals of the increments in up to this many pages."""
_PROBED_MAX, _MOVED_MAX = 32, 4
"""A check for emptiness, or a search for a page to move, reads up to ``_PROBED_MAX``
pages.  Each change moves up to ``_MOVED_MAX`` pages from a younger tree into the oldest
tree."""
_DOUBLINGS_MAX = 4
"""Each time a step finds the summary incomplete, the next step may read twice as many
pages for it, up to this many doublings.  The reason is that writers or the row sweeper
may change more pages before the step is sent again."""
_Change: TypeAlias = Callable[[Draft, list[bytes]], object]
"""Changes some names in the draft of their page."""


class PagedItems(PageTree, Mapping[bytes, bytes]):
    """
    The items of a collection in pages, as one step sees them.

    :raises NotReady: from each method that needs the summary, while it is being built.
    """

    def __init__(
        self,
        key: str,
        head: State,
        context: StepContext,
        earlier: Mapping[str, Edit],
        values: StepValues,
    ) -> None:
        """:param earlier: the buffered writes of earlier steps of the request."""
        super().__init__(key, head, values.of, context.state.rows)
        self._context, self._earlier, self._meter = context, earlier, values.meter
        self._summaries = context.node.summaries
        self._all_items: Items | None = None
        self._followed: Summary | None = None
        self._is_hash = head.kind is ValueKind.HASH
        # A read that ignores the TTL of the key has a ``wall_us`` of 0.  Fields must
        # expire all the same, so use the node's clock then.
        self._wall_us = context.wall_us or context.node.wall_us()
        self.paging.may_be_empty |= 0 < self.paging.last_expiry <= self._wall_us

    def _values(self, row: str) -> list[bytes]:
        if edit := self._earlier.get(row):
            values = edit.new_values
        else:
            values = super()._values(row)
        if values:
            size = sum(map(len, values))
            self._meter.charge(READ_US + BYTE_US * size)
            self._meter.hold(_PAGE_BYTES + _DECODED_FACTOR * size)
        return values

    def _unstored_keys(self) -> Iterable[str]:
        return chain(super()._unstored_keys(), self._earlier)

    def __getitem__(self, name: bytes) -> bytes:
        if self._all_items is not None:
            return self._all_items[name]
        self._meter.charge(_NAME_US)
        page = self.page_of(name)
        if expiry_of(page.marks[name]) <= self._wall_us:
            raise KeyError(name)
        return page.items[name]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.read_all())

    def __bool__(self) -> bool:
        return True

    def __len__(self) -> int:
        if self._all_items is not None:
            return len(self._all_items)
        summary = self.summary()
        expired = summary.count_expired(self._wall_us) if self._is_hash else 0
        return summary.count - expired

    def read_all(self) -> Items:
        """Return all items; do not modify them."""
        if self._all_items is None:
            self._all_items, _ = self.scan("", math.inf)
        return self._all_items

    def scan(
        self, first: str, count: float, size: float = math.inf, leaves: float = math.inf
    ) -> tuple[Items, str]:
        """
        Return the items of the leaves from a path on, until there are ``count`` items
        or ``size`` bytes, or the given number of ``leaves`` is read.

        :returns: the items, and the path of the next leaf; that path is empty at the
            end.
        """
        items: Items = {}
        for path, page in self.leaves(first):
            self._meter.charge(ITEM_US / 2 * len(page.items))
            items.update(page.unexpired(self._wall_us) if self._is_hash else page.items)
            size, leaves = size - page.history.size, leaves - 1
            if len(items) >= count or size <= 0 or leaves <= 0:
                return items, following(path)
        return items, ""

    def has_items(self) -> bool:
        if self._summaries.find(self.key):
            with suppress(NotReady):
                return len(self) > 0
        items, next_path = self.scan("", 1, leaves=_PROBED_MAX)
        return bool(items or (next_path and len(self)))

    def estimated_count(self) -> int:
        """Return the number of items; the head's estimate if counting takes long."""
        if self.paging.is_rough or self.paging.has_ttls:
            with suppress(NotReady):
                return len(self)
        return self.paging.count

    def ranking(self) -> Ranking:
        """Return the order of a sorted set; it is valid until the next change."""
        ranking = self.summary(ranked=True).ranking
        assert ranking is not None
        return ranking

    def may_draw(self, count: int) -> bool:
        """
        Return whether ``count`` calls of ``draw`` are quicker than reading all items.
        """
        summary = self.summary()
        return 2 * count < summary.leaves and 2 * len(self) >= summary.count

    def draw(self) -> bytes:
        """Return a random name."""
        while True:
            path, index = self.summary().draw(self._context.node.rng)
            self._meter.charge(10 * _NAME_US)
            pages = [page for _, page in self.leaves(path, path)]
            marks = chain(*[page.marks.items() for page in pages])
            name, mark = next(islice(marks, index, None))
            if expiry_of(mark) > self._wall_us:
                return name

    def summary(self, *, ranked: bool = False) -> Summary:
        context, summaries = self._context, self._summaries
        summary, budget = summaries.of(self, ranked=ranked), math.inf
        if summary is not self._followed:
            commit = context.state.rows.commit
            reader = commit() if commit else context.identity
            summary.follow(self, reader)
            # Allow extra reads for unstored pages: background work cannot see them.
            doublings = min(summary.misses, _DOUBLINGS_MAX)
            budget = context.node.page_size.summarized << doublings
            budget += 2 * len(self.unstored)
            budget = 0 if self.key in summaries.wanted else budget
            summaries.use(
                self.key, context.wall_us, context.node.memory.summaries_bytes
            )
        if summary.dirty and context.long:
            summaries.refresh(self, summary, math.inf)
        elif summary.dirty:
            self._meter.charge_overhead(_CHANGE_US * min(len(summary.dirty), budget))
            if not summaries.refresh(self, summary, budget):
                summary.misses += self.key not in summaries.wanted
                summaries.want(self.key)
                raise NotReady("this node is indexing a large value; try again")
        self._followed, summary.misses = summary, 0
        return summary


class PagedDraft(PagedItems):
    """A collection in pages that one step changes; it offers what ``Draft`` does."""

    def __init__(
        self,
        key: str,
        draft: Draft,
        context: StepContext,
        earlier: Mapping[str, Edit],
        values: StepValues,
        *,
        root: State | None = None,
    ) -> None:
        """:param root: the whole value, if this step has just moved it into pages."""
        super().__init__(key, draft.state, context, earlier, values)
        self.draft, self.kind = draft, draft.kind
        self._changed: set[str] = set()
        self._writable: set[str] = set()
        """The changed paths that have exactly one page, which no other page
        overlaps."""
        if root is not None:
            # Keep the node's summaries untouched: if the step runs again, it may need
            # the summary of the former value.
            self._root, self._summaries = [root], Summaries()
            self._store_root()
            self._split_if_full("")

    @property
    def shown(self) -> Mapping[bytes, bytes]:
        return self

    def leaves(self, first: str = "", under: str = "") -> Iterator[tuple[str, State]]:
        leaves: Iterable[tuple[str, State]]
        if first == under and first in self._writable:
            # Skip the search: a script may need the summary after each change.
            leaves = [(first, self.at(first)[0])]
        else:
            leaves = super().leaves(first, under)
        # Changed pages are not read again, so nothing else lets a long step pause.
        return iter(self._meter.each(leaves, READ_US))

    def put(self, items: Items) -> int:
        """Set fields or members, as ``Draft.put`` does."""
        new = list[int]()

        def put(page: Draft, names: list[bytes]) -> None:
            with self._context.recording_put(page.state, names):
                new.append(page.put({name: items[name] for name in names}))

        self._change(items, put)
        return sum(new)

    def count(self, name: bytes, target: Number) -> None:
        self._change([name], lambda page, _: page.count(name, target))
        self.paging.counted = True

    def add(self, name: bytes, amount: Number) -> None:
        self._change([name], lambda page, _: page.add(name, amount))
        self.paging.counted = True

    def remove(self, names: list[bytes]) -> None:
        """Remove fields or members; ``names`` must be distinct and present."""

        def remove(page: Draft, some: list[bytes]) -> None:
            self._context.before_removal(page.state, some)
            page.remove(some)

        if names:
            self._change(names, remove, adds=False)

    def remove_expired(self, names: list[bytes]) -> None:
        """
        Remove those of the named fields that have expired.  A concurrent change of
        their TTL could otherwise show them again.
        """
        pages = zip(names, map(self.page_of, names), strict=True)
        expired = [
            name
            for name, page in (pages if self.paging.has_ttls else ())
            if page.has_expired(name) or (name in page.items and name not in self)
        ]
        if expired:
            self._change(expired, Draft.remove_expired, adds=False)

    def expire_fields(self, expiries: Expiries) -> None:
        """Change when present fields expire, as ``Draft.expire_fields`` does."""
        self.paging.has_ttls = self.draft.changed = True
        self._change_pages(
            self._by_path(expiries),
            lambda page, names: page.expire_fields({n: expiries[n] for n in names}),
        )

    def drop_expired(self, row: str, wall_us: int) -> bool:
        """Write a page without its expired fields; return whether it is in use."""
        self._wall_us = wall_us
        tree, path = parse_page_name(row[len(rows_of(self.key)) :])
        if is_used := tree in self.trees and bool(self.at(path)):
            self._store_root()
            self.paging.has_ttls = True
            path = self._writable_path(path.ljust(DEPTH_MAX, DIGITS[0]))
            self._change_pages({path: []}, lambda page, names: None)
        return is_used

    def _by_path(self, names: Iterable[bytes]) -> dict[str, list[bytes]]:
        """Group names by the pages that must be changed for them."""
        self._store_root()
        by_path = dict[str, list[bytes]]()
        for name in names:
            self._meter.charge(_NAME_US)
            by_path.setdefault(self._writable_path(self._path(name)), []).append(name)
        return by_path

    def _change(
        self, names: Iterable[bytes], change: _Change, *, adds: bool = True
    ) -> None:
        """Write or remove some items."""
        self._change_pages(self._by_path(names), change)
        self._record_in_head(adds=adds)
        self.draft.note_item_change()

    def _change_pages(self, by_path: dict[str, list[bytes]], change: _Change) -> None:
        """
        Change pages, and leave the items of the head as they are.  So a change of only
        TTLs does not keep the tree against a concurrent delete.
        """
        self._meter.charge_overhead(_CHANGE_US)
        paging, has_items = self.paging, False
        summary, is_complete = self._summaries.find(self.key), self.is_complete()
        for path, page_names in self._meter.each(by_path.items(), WRITE_US):
            [page] = self.at(path)
            count, size = len(page.items), page.history.size
            if self._is_hash and page.bury_expired(self._wall_us):
                self.draft.note_expired()
            change(self.draft.for_page(page, is_complete=is_complete), page_names)
            paging.count += len(page.items) - count
            paging.size += page.history.size - size
            has_items = has_items or bool(page.items)
            if summary:
                summary.mark_dirty(path)
            self._split_if_full(path)
        self._all_items = None
        paging.may_be_empty = not has_items
        if len(self.trees) > 1 and self.draft.only_renewed:
            # The items of all trees are now in the oldest one, which must not end.
            self._record_in_head(adds=False)

    def _record_in_head(self, *, adds: bool) -> None:
        """
        Write a new timestamp into the head.  By this timestamp, keyspace notifications
        tell a change of items from a change of only the TTL.
        """
        # The timestamp of the version cannot show that: a change of the TTL that also
        # moves pages keeps the old one.
        self.draft.put_timestamp(self.trees[0], {ADDED: b""} if adds else {})

    def _set_pages(self, path: str, pages: list[State]) -> None:
        if path not in self._changed:
            self._meter.charge(WRITE_US)
            self._meter.charge_overhead(KEY_US)
            self._changed.add(path)
            insort(self.unstored, path)
        self._pages[path] = pages
        self._writable.discard(path)
        self._joined.clear()

    def _store_root(self) -> None:
        if root := self._root:
            self._root, self.paging.root = [], b""
            self._set_pages("", [self.join(self.at("") + root)])
            self._record_in_head(adds=bool(root[0].items))

    def _split(self, path: str) -> None:
        page = self.join(self.at(path))
        self._meter.charge(ITEM_US * len(page.items))
        for digit, part in quarters(page, len(path), self._path).items():
            self._set_pages(path + digit, [self.join([*self.at(path + digit), part])])
        self._set_pages(path, [])
        self.paging.depth = max(self.paging.depth, len(path) + 1)

    def _split_if_full(self, path: str) -> None:
        """Split a changed page until no part is too large."""
        size, pages = self._context.node.page_size, self.at(path)
        if pages and len(path) < DEPTH_MAX and is_full(pages[0], size):
            self._split(path)
            for digit in DIGITS:
                self._split_if_full(path + digit)

    def _writable_path(self, full: str) -> str:
        """
        Return the path of the page to change for a name, given the name's full path.

        Pages higher up on that path are split first.  A changed page claims to have
        seen all earlier writes of this writer, so it must contain them.
        """
        path = self.top_page(full[: self.paging.depth]) or ""
        if path in self._writable:
            return path
        while not self.is_leaf(path):
            if self.at(path):
                self._split(path)
            path = full[: len(path) + 1]
        pages, editor = self.at(path), self._context.writes.editor
        page, row = self.join(pages), self._prefixes[0] + path
        is_stored = len(self.trees) == 1 and path not in self._changed
        is_stored = is_stored and row not in self._earlier
        if editor and is_stored and may_need_tidying(page, self.head):
            editor.tidy(page, self._siblings(row), self._siblings(self.key))
        self._set_pages(path, [page])
        self._writable.add(path)
        return path

    def is_complete(self) -> bool:
        """Return whether this node has all pages that the head has seen."""
        context = self._context
        is_known = not self.paging.is_partial or context.node.is_stable(self.key)
        return is_known and context.state.has_all()

    def clear_pages(self, stamp: int) -> dict[bytes, bytes]:
        """
        Clear the pages; return the tombstones that a delete would leave in a value
        without pages.

        They have the totals of the removed increments, so that after a merge only the
        concurrent increments count.
        """
        tombstones: dict[bytes, bytes] = {}
        has_time = self._context.long or self._meter.us < STEP_US_MAX / 2
        is_small = self.paging.count <= ITEMS_MAX and self.paging.size <= 2 * BYTES_MAX
        if self.paging.counted and is_small and has_time:
            for _, page in islice(self.leaves(), CLEARED_PAGES_MAX):
                page.clear(stamp)
                tombstones |= page.history.leaving | page.history.removed
        return tombstones

    def finish(self) -> dict[str, Edit]:
        """Complete the head, and return the writes of all changed pages."""
        self._store_root()
        self._merge_trees()
        paging, edits = self.paging, {}
        paging.is_partial = not self.is_complete()
        if paging.is_rough and not paging.is_partial:
            with suppress(NotReady):
                count, depth = self.summary().count, self.summary().depth
                paging.depth = max([depth, *map(len, self.unstored)])
                paging.size = paging.size * count // max(paging.count, 1)
                paging.count, paging.is_rough = count, False
                paging.has_ttls |= self._is_hash and bool(self.summary().ranking)
        paging.is_rough |= paging.is_partial
        if paging.has_ttls:
            self._find_last_expiry()
        # The writable pages were checked after each change.
        for path in self._meter.each(sorted(self._changed - self._writable)):
            self._split_if_full(path)
        for path in self._meter.each(sorted(self._changed), WRITE_US):
            pages = self.at(path)
            for prefix in self._prefixes:
                if pages and prefix == self._prefixes[0]:
                    # Forget removed increments only if no other page can have them.
                    is_alone = path in self._writable and not paging.is_partial
                    page = self.draft.for_page(pages[0])
                    value = INTERNAL_VALUE + page.close(forgets=is_alone)
                    edits[prefix + path] = Edit(KeyValue(value))
                elif self._values(prefix + path):
                    edits[prefix + path] = SEALED
        return edits

    def _find_last_expiry(self) -> None:
        """
        Let the head expire with the last field, so that listings and counts need no
        page.  If that time is unknown, readers must look for a field.
        """
        paging = self.paging
        paging.last_expiry, paging.may_be_empty = 0, True
        if not paging.is_partial:
            with suppress(NotReady):
                last = self.summary().last_expiry()
                paging.last_expiry = EMPTIED if 0 < last <= self._wall_us else last
                paging.may_be_empty = paging.last_expiry == EMPTIED

    def _merge_trees(self) -> None:
        """
        Move a few pages into the oldest tree.  Forget a tree without pages, but not
        while any member may still have items only in that tree.
        """
        if len(self.trees) == 1 or not self._changed:
            return
        prefix, paging = self._prefixes[-1], self.paging
        editor = self._context.writes.editor
        paths = chain(self.unstored, self.stored_paths(prefix, ""))
        existing = (path for path in paths if self._values(prefix + path))
        remaining = list(islice(existing, _PROBED_MAX))
        for path in [p for p in remaining if p not in self._changed][:_MOVED_MAX]:
            self._set_pages(path, [self.join(self.at(path))])
        if remaining:
            paging.moved = []
        elif not (paging.moved or self.key in self._earlier) and self.is_complete():
            paging.moved = [one.dot for one in self._siblings(self.key)]
        dots = paging.moved
        if dots and editor and all(covers(editor.stable, dot) for dot in dots):
            paging.moved = []
            self.draft.remove(self.trees[-1:])
        self._record_in_head(adds=False)
