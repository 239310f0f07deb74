"""
Keeps the pages of a change feed together until they show one moment of the source.

Head office runs one ``MSET`` of 400 prices, which fill three pages of its feed.  Each
page has its keys as they are when the page is read.  If a shop wrote each page by
itself, its readers would see some new prices and some old ones, and a cut after the
first page would keep that mix.

A page with which the feed has caught up ends at a moment: with the earlier pages, it
gives all keys as the source had them at one instant.  So pages are held until such a
page comes, also across a cut, and are passed on as one.  The mirror writes them in one
step.

To hold any number of pages would keep all prices from a shop that has been away for
long, and would need any amount of memory.  So above a limit, the pages are passed on
one by one until the feed has caught up.

``Mirror`` reads its feed through ``Moments``.  This module does no I/O.

The case is ``test_a_cut_between_the_pages_of_a_write`` in
``links/test_whole_states.py``.  See ``docs/reference/links.md#what-readers-see``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from twisted_kvs.links.calls.ends import Feed
from twisted_kvs.links.calls.mirrors import NO_JSON, Change, Page

KEYS_MAX, BYTES_MAX, PAGES_MAX = 1000, 256 * 1024, 64
"""The limits for the pages that are held.  The slowest line needs up to two minutes for
these bytes."""


def size_of(change: Change) -> int:
    """Return about how many bytes a change has before compression."""
    return 1 + len(change.name) + len(change.write) + len(change.items)


class Moments:
    """The feed of a mirror, through all cuts of the line."""

    _feed: Feed

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._pages = deque[Page]()
        """The pages that have arrived, and were not passed on."""
        self._since = ""
        """The checkpoint before these pages."""
        self._is_far_behind = False

    @property
    def has_pages(self) -> bool:
        return bool(self._pages)

    def clear(self) -> None:
        self._pages.clear()

    async def open(self, since: str, follow: Callable[[str], Awaitable[Feed]]) -> None:
        """Follow the source from a checkpoint, or from the pages held after that."""
        if since != self._since:
            self.clear()
        # Read a moment anew: the mirror relies on it being later than this call.
        while self._pages and self._pages[-1].is_moment:
            self._pages.pop()
        self._since = since
        self._feed = await follow(self._pages[-1].checkpoint if self._pages else since)

    def close(self) -> None:
        self._feed.close()

    async def next(self, wait_s: float) -> Page | None:
        """
        Return the next changes, or None after ``wait_s``.  Only the changes that were
        read at a moment have the items of their spans.
        """
        until, pages = self._now() + wait_s, self._pages
        while not (pages and (self._is_far_behind or pages[-1].is_moment)):
            if (page := await self._feed.next(wait_s)) is None:
                return None
            self._hold(page)
            wait_s = max(until - self._now(), 0)
        if self._is_far_behind or len(pages) == 1:
            page = pages.popleft()
        else:
            page = replace(pages[-1], changes=self._changes())
            pages.clear()
        self._since = page.checkpoint
        self._is_far_behind &= not page.is_moment
        return page

    def _changes(self) -> list[Change]:
        return [change for page in self._pages for change in page.changes]

    def _hold(self, page: Page) -> None:
        if page.reset:
            self.clear()
        if not page.is_moment and any(change.items for change in page.changes):
            changes = [replace(change, items=NO_JSON) for change in page.changes]
            page = replace(page, changes=changes)
        self._pages.append(page)
        if len(self._pages) > 1:
            changes = self._changes()
            self._is_far_behind |= (
                len({change.name for change in changes}) > KEYS_MAX
                or sum(map(size_of, changes)) > BYTES_MAX
                or len(self._pages) > PAGES_MAX
            )
        self._is_far_behind |= page.reset
