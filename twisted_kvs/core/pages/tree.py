"""
Reads a large hash, set or sorted set whose pages the sides of a partition have split
differently.

A page holds the members whose hash begins with its path; see ``paths.py``.  A full page
is split into four with longer paths.  Take the set ``{a, b, c}`` in tiny pages, where
``a`` has the hash 3022... and is in page 30::

    side A    SREM k a                 rewrites page 30, without a
    side B    SADD k m0 m1 ... m23     splits page 30, and copies a into a deeper page

After the heal both pages exist.  A reader that took the deepest page would show ``a``
again.  One that stopped at page 30 would miss the members that B has added below it.
The sides cannot agree on a split beforehand, because neither may wait for the other.

So pages of different depths may overlap.  Invariant: the value of an item is the merge
(join) of all pages on the item's path, with their siblings.  Page 30 has seen ``a`` and
lacks it, so ``a`` is gone.  It has not seen the new members, so they stay.

The head, the record under the collection's own key, may name several trees of pages,
and may hold a root page that covers all names; see ``crdt/heads.py``.  The join takes
in all of these.  A leaf is a path below which there is no page.

Commands read through ``PagedItems``, a subclass of ``PageTree``.  ``page_of`` finds one
name, and ``leaves`` walks the collection.  The summarizer, the row sweeper and
``operators/conflicts.py`` use a plain ``PageTree``.

The case is ``test_a_member_is_away`` in ``protocol/test_pages.py``.  All cases:
``docs/internals/protocol/pages.md``.

Rules: R32, join; R46, absent members; R47, pages; R63, TTLs of fields.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from itertools import chain, groupby
from typing import NamedTuple

from twisted_kvs.core.crdt.heads import trees_of
from twisted_kvs.core.crdt.join import join_states
from twisted_kvs.core.crdt.state import Paging, State
from twisted_kvs.core.errors import Overloaded, ValueDamaged
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.core.versions import Antichain

from .paths import DIGITS, following, pages_of, path_of, quarters

_LISTED_FIRST, _LISTED_MAX = 2, 256
"""How many keys the first query of a listing asks for, and the limit for later queries.
Most listings only ask whether there is a page at a path, and one below it."""


class NotReady(Overloaded):
    """
    A command needs work that its node does in the background.  The client's node sends
    the command again.
    """


class RowIndex(NamedTuple):
    """
    Finds the rows (internal keys, such as pages) of the durable state, or of the
    applied state, which includes the commits under way.
    """

    stored: Callable[[str, int], list[str]] = lambda first, count: []
    """Lists keys of the store, as ``VersionReader.keys`` does."""
    pending: Callable[[], Iterable[str]] = lambda: ()
    """Returns the keys for which the store may differ from this state."""
    commit: Callable[[], int] | None = None
    """Returns the number of the last durable commit; None for the applied state."""

    def listed(self, prefix: str, first: str) -> Iterator[str]:
        """Yield the stored keys with a prefix, in order from the key ``first``."""
        count = _LISTED_FIRST
        while keys := self.stored(first, count):
            for key in keys:
                if not key.startswith(prefix):
                    return
                yield key
            first, count = keys[-1] + "\0", min(8 * count, _LISTED_MAX)


class _Paths(dict[bytes, str]):
    """The paths of the names that were hashed so far."""

    def __missing__(self, name: bytes) -> str:
        path = self[name] = path_of(name)
        return path


class PageTree:
    """The pages of a collection at one moment; each is decoded once."""

    def __init__(
        self,
        key: str,
        head: State,
        siblings: Callable[[str], Antichain],
        index: RowIndex,
    ) -> None:
        self.key, self.head, self._siblings, self._index = key, head, siblings, index
        self.trees = trees_of(head.items)
        self.shape = self.trees, self.paging.root
        """All that the shown items depend on, apart from the rows."""
        self._prefixes = [pages_of(key, tree) for tree in self.trees]
        self._root = [State.of(self.paging.root)] if self.paging.root else []
        self._pages: dict[str, list[State]] = {}
        self._joined: dict[str, State] = {}
        self._path = _Paths().__getitem__

    @property
    def paging(self) -> Paging:
        assert self.head.history.paging is not None
        return self.head.history.paging

    def _values(self, row: str) -> list[bytes]:
        return [version.value for version in self._siblings(row) if version.value]

    def _unstored_keys(self) -> Iterable[str]:
        return self._index.pending()

    @cached_property
    def unstored(self) -> list[str]:
        """The sorted paths at which the store may differ from these pages."""
        prefixes, start = tuple(self._prefixes), len(self._prefixes[0])
        rows = self._unstored_keys()
        return sorted({row[start:] for row in rows if row.startswith(prefixes)})

    def at(self, path: str) -> list[State]:
        """Return the siblings of a page, from all trees."""
        pages = self._pages.get(path)
        if pages is None:
            values: list[bytes] = []
            for prefix in self._prefixes:
                values += self._values(prefix + path)
            if DAMAGED in values:
                raise ValueDamaged("a value is damaged on the disk of this node")
            # The join of three TTLs of a field depends on their order, and nodes
            # receive siblings in any order.
            values.sort()
            pages = self._pages[path] = [State.of(value[1:]) for value in values]
        return pages

    def top_page(self, path: str) -> str | None:
        """Return the shortest prefix of a path that has a page; None if none has."""
        known = self._pages.get
        for depth in range(len(path) + 1):
            # Most paths above a page are known to have none.
            if known(prefix := path[:depth], True) and self.at(prefix):
                return prefix
        return None

    def over(self, path: str) -> list[State]:
        """Return the parts of the root and of shallower pages that belong to a path."""
        pages = self._root
        if not (pages or (path and self.top_page(path[:-1]) is not None)):
            return []
        for depth, digit in enumerate(path):
            if pages := self.at(path[:depth]) + pages:
                pages = [quarters(page, depth, self._path)[digit] for page in pages]
        return pages

    def join(self, pages: list[State]) -> State:
        return pages[0] if len(pages) == 1 else join_states(self.head.kind, pages)

    def page_of(self, name: bytes) -> State:
        """Return a page that shows the present state of a name."""
        full, depth = self._path(name), self.paging.depth
        # Also look deeper: a head that returns after a forgotten eviction has
        # missed some splits.
        for length in chain(range(depth, -1, -1), range(depth + 1, len(full) + 1), [0]):
            if self.at(path := full[:length]):
                break
        if path not in self._joined:
            self._joined[path] = self.join(self.at(path) + self.over(path))
        return self._joined[path]

    def stored_paths(self, prefix: str, first: str) -> Iterator[str]:
        """Yield the paths of one tree that the store has, in order from ``first``."""
        keys = self._index.listed(prefix, prefix + first)
        return (key[len(prefix) :] for key in keys)

    def paths(self, first: str = "", under: str = "") -> Iterator[str]:
        """Yield the paths of pages in order, from ``first`` to the end of ``under``."""
        stored = [self.stored_paths(prefix, first) for prefix in self._prefixes]
        indexes = range(bisect_left(self.unstored, first), len(self.unstored))
        unstored = map(self.unstored.__getitem__, indexes)
        for path, _ in groupby(heapq.merge(*stored, unstored)):
            if not path.startswith(under):
                return
            if self.at(path):
                yield path

    def is_leaf(self, path: str) -> bool:
        is_deepest = len(path) >= self.paging.depth and bool(self.at(path))
        return is_deepest or not any(self.paths(path + DIGITS[0], path))

    def leaves(self, first: str = "", under: str = "") -> Iterator[tuple[str, State]]:
        """
        Yield the leaves in order, each with a page that shows its items.  They span all
        names from where ``first`` begins to the end of ``under``.

        The walk is depth first, and carries the pages above a path down to it.  A path
        is a leaf unless ``next_path``, the next one with a page, lies below it.  If it
        does, ``quarters`` divides the pages among the four longer paths.  After the
        subtree of ``first``, the walk goes on with the adjacent one (``following``).
        """
        paths = self.paths(first, under)
        next_path = next(paths, None)
        while first.startswith(under):
            stack = [(first, self.over(first))]
            while stack:
                path, pages = stack.pop()
                if next_path == path:
                    pages, next_path = self.at(path) + pages, next(paths, None)
                if next_path is None or not next_path.startswith(path):
                    yield path, self.join(pages)
                    continue
                parts = [quarters(one, len(path)) for one in pages]
                stack += [(path + d, [one[d] for one in parts]) for d in DIGITS[::-1]]
            if not (first := following(first)):
                return
