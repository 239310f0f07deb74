"""
Checks that all ways to read a large collection agree, and that unused pages are freed.

A large collection has a head under its key, and its items in a tree of pages.  Its
summary is its size and order, derived in memory.  This module checks that structure;
``crdts.py`` judges the items.

* A lookup of a name finds what a walk through all pages finds, also through the cache
  of decoded values (``OpenValues``).
* A summary has the size and the order of its pages, in the applied and durable state.
* A healed cluster sweeps (deletes) the pages that show nothing, and the heads without
  items.  It also drops the expired fields of all hashes.

Rules: R47, pages; R63, TTLs of fields.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from copy import deepcopy
from math import inf
from typing import TypeAlias

from twisted_kvs.commands.node_state.open_values import OpenValues
from twisted_kvs.core.causality import VersionVector
from twisted_kvs.core.crdt.contents import (
    Content,
    Expiries,
    Items,
    ValueKind,
    content_of,
    has_field_ttls,
    is_paged,
    pack_whole,
)
from twisted_kvs.core.crdt.field_ttls import expiries_of
from twisted_kvs.core.crdt.heads import trees_of
from twisted_kvs.core.crdt.ranking import Ranking
from twisted_kvs.core.crdt.state import Paging, State
from twisted_kvs.core.keys.rows import ROWS, head_of, rows_of
from twisted_kvs.core.pages.paths import PAGE, parse_page_name, path_of
from twisted_kvs.core.pages.tree import NotReady, PageTree, RowIndex
from twisted_kvs.core.versions import Antichain, Version, visible
from twisted_kvs.simulation.model.jobs import SCORED
from twisted_kvs.simulation.model.oracle import Write
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.values import applied_values, durable_values

from .facts import Facts
from .invariants import ReadKey

_CHECKED_PREFIXES = "m.", SCORED
"""The prefixes of the keys that are read after each time step; in other tests,
values are too large for that."""
DROPPED_US = 2_000_000
"""A healthy primary has dropped a field by this time after its expiry."""
PageAddress: TypeAlias = tuple[bytes, str]
"""The tree and the path of a page."""


def versions_of(writes: Iterable[Write]) -> Antichain:
    """Convert the oracle's records back into stored versions."""
    return tuple(
        Version(*w.dot, w.key, w.value, w.ts, dict(w.past), w.expires, w.evicted)
        for w in writes
    )


def paging_of(version: Version | Write | None) -> Paging | None:
    """Return what a head records about its pages; None for any other version."""
    if version is None or not is_paged(version.value):
        return None
    return State.of(version.value).history.paging


def trees_in(versions: Iterable[Version | Write | None]) -> set[bytes]:
    """Return the trees that the heads among some versions name."""
    heads = [one.value for one in versions if one and is_paged(one.value)]
    return {tree for value in heads for tree in trees_of(State.of(value).items)}


def is_in_pages(name: str, addresses: Iterable[PageAddress]) -> bool:
    """Return whether the name of an item belongs in one of the given pages."""
    return path_of(name.encode()).startswith(tuple(path for _, path in addresses))


def _items(pages: PageTree) -> Items:
    return {n: one for _, page in pages.leaves() for n, one in page.items.items()}


def _expiries(pages: PageTree) -> Expiries:
    return {n: at for _, page in pages.leaves() for n, at in page.expiries().items()}


def without_expired(whole: bytes | None, wall_us: int) -> bytes | None:
    """Return what a result of ``PageChecks.whole`` shows at a time."""
    if not (whole and has_field_ttls(whole)):
        return whole
    expiries, items = expiries_of(whole), content_of(whole).items
    items = {n: one for n, one in items.items() if expiries.get(n, inf) > wall_us}
    return pack_whole(Content(ValueKind.HASH, items), {}) if items else None


class PageChecks:
    """Knows all pages that were written, and reads them at any node."""

    def __init__(self, facts: Facts) -> None:
        self._cluster, self._oracle = facts.cluster, facts.oracle
        self._verdicts, self._events = facts.verdicts, facts.events
        self.rows: dict[str, dict[str, PageAddress]] = {}
        """For each key that has had pages: each page's address, by its stored key."""
        self._names: dict[str, set[bytes]] = {}
        """For each checked key, all names that its pages have had."""
        self._last_states: dict[tuple[object, ...], object] = {}
        self._open_values = OpenValues()

    def on_version(self, version: Version) -> None:
        """Record a new version, if it is a page."""
        key = head_of(version.key)
        name = version.key[len(rows_of(key)) :] if version.key[0] == ROWS else ""
        if not (name.startswith(PAGE) and version.value):
            return
        self.rows.setdefault(key, {})[version.key] = parse_page_name(name)
        if key.startswith(_CHECKED_PREFIXES):
            self._names.setdefault(key, set()).update(State.of(version.value[1:]).items)
        self._events["page written"] += 1

    def written_with(self, head: Write) -> list[PageAddress]:
        """Return the pages that the batch of a head has written or sealed."""
        last = head.past.get(head.actor, 0)
        return [
            address
            for row, address in self.rows.get(head.key, {}).items()
            for write in self._oracle.by_key[row]
            if write.actor == head.actor
            and write.past.get(write.actor) == last >= max(write.counter, head.counter)
        ]

    def at(self, vector: VersionVector) -> ReadKey:
        """
        Return a function that reads a key as a node with exactly ``vector`` would.
        """
        return lambda key: versions_of(self._oracle.live(key, vector))

    def _tree(self, head: Version, read: ReadKey) -> PageTree:
        rows = RowIndex(pending=self.rows.get(head.key, {}).keys)
        return PageTree(head.key, State.of(head.value), read, rows)

    def whole(self, shown: Version | None, read: ReadKey) -> bytes | None:
        """
        Return a whole value, with the items from its pages; None if it has no items.
        """
        if shown is None or not is_paged(shown.value):
            return None if shown is None else shown.value
        pages = self._tree(shown, read)
        items = dict(sorted(_items(pages).items()))
        content = Content(pages.head.kind, items)
        return pack_whole(content, _expiries(pages)) if items else None

    def dots(self, key: str, read: ReadKey) -> tuple[object, ...]:
        """Return the dots of all pages of a key, which tell one state from another."""
        return tuple(one.dot for row in self.rows.get(key, ()) for one in read(row))

    def on_time_step(self, changed: Sequence[Process]) -> None:
        """Check the lookups and summaries of the nodes that have changed."""
        with checking("pages"):
            for process in changed if self._names else ():
                antichains = process.node.replica.antichains
                for key in self._names:
                    self._check(
                        process,
                        key,
                        applied_values(process.node),
                        antichains.applied_rows,
                    )
                    self._check(
                        process,
                        key,
                        durable_values(process.node),
                        antichains.durable_rows,
                    )

    def _check(self, process: Process, key: str, read: ReadKey, rows: RowIndex) -> None:
        shown = visible(read(key))
        if shown is None or not is_paged(shown.value):
            return
        state = shown.value, self.dots(key, read)
        if self._last_states.get((process, key, rows)) == state:
            return
        self._last_states[process, key, rows] = state
        self._verdicts.count("pages")
        pages = self._tree(shown, read)
        items = _items(pages)
        self._events["several trees"] += len(pages.trees) > 1
        self._events["pages overlap"] += not all(map(pages.is_leaf, pages.paths()))
        for name in self._names[key]:
            found = pages.page_of(name).items.get(name)
            assert found == items.get(name), (
                f"{process.name} finds {found!r} for {name!r} of {key}, among {items}"
            )
            if page := self._open_values.only_page(key, shown.value or b"", name, read):
                self._verdicts.count("pages: open values")
                assert self._open_values.items(page).get(name) == found, (
                    f"{process.name} reads {name!r} of {key} from one page of several"
                )
        cached = process.node.replica.antichains.summaries.find(key)
        if cached and set(cached.shape[0]).intersection(pages.trees):
            # Update a copy through the node's own index, as its next command would.
            summary, pages = deepcopy(cached), PageTree(key, pages.head, read, rows)
            try:
                summary.follow(pages, rows.commit() if rows.commit else object())
                summary.refresh(pages, inf)
            except NotReady:
                return
            self._verdicts.count("pages: summaries")
            assert summary.count == len(items), (
                f"{process.name} counts {summary.count} of {key}: {items}"
            )
            if pages.head.kind is ValueKind.HASH:
                times = sorted(_expiries(pages).values())
                for at in times:
                    assert summary.count_expired(at) == bisect_right(times, at), (
                        f"{process.name} has other expiry times of {key} than {times}"
                    )
            elif summary.ranking is not None:
                expected = Ranking.of(items, items.values())
                assert list(summary.ranking.entries) == list(expected.entries), (
                    f"{process.name} has another order of {key} than {items}"
                )

    def unswept(self) -> str | None:
        """
        Describe a page or head that a replica should sweep; None if there is none.
        """
        replicas = [p for p in self._cluster.processes if p.node.members.is_replica]
        wall_us = min(process.node.runtime.wall_us() for process in replicas)
        for process in replicas:
            read = process.disk.stored
            for key in self._oracle.crdt_keys - set(process.foreign):
                whole = self.whole(visible(read(key), wall_us=wall_us), read) or b""
                if min(expiries_of(whole).values(), default=inf) < wall_us - DROPPED_US:
                    return f"{process.name} keeps an expired field of {key}"
            for key in self.rows.keys() - process.foreign:
                if found := self._unswept(key, process.disk.stored):
                    return f"{process.name} keeps {found} of {key}"
        return None

    def _unswept(self, key: str, read: Callable[[str], Antichain]) -> str | None:
        shown = visible(read(key), wall_us=self._oracle.expired_us())
        pages = self._tree(shown, read) if shown and is_paged(shown.value) else None
        if pages and not _items(pages):
            return "a head without items"
        # A losing sibling keeps its pages, since it may be shown again.
        trees = trees_in(read(key)) if visible(read(key)) else set()
        for row, (tree, path) in self.rows[key].items():
            if not any(one.value for one in read(row)):
                continue
            if tree not in trees:
                return f"the page {path!r} of an ended tree"
            if pages and tree in pages.trees and pages.is_leaf(path):
                over = pages.over(path)
                if not (
                    pages.join(over).items or pages.join(pages.at(path) + over).items
                ):
                    return f"the empty page {path!r}"
        return None
