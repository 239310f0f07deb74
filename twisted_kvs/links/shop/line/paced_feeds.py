"""
Keeps a shop's mirror seconds behind, not minutes, when changes outrun a slow line.

A shop follows head office's change feed over 16 kbit/s, which is 2 kB a second.  Head
office runs ``SET price:1`` with 4 kB every second, and writes each change into the
stream.  After 90 s the shop would have only the price of second 38.  Each page of the
feed would still say "live", and jobs for the shop would wait behind the pages.  TCP's
flow control does not help: the buffers of kernels and proxies take minutes of the line.

So a stream has a window, the bytes that the line carries in about 2.5 s.  Head office
ends the stream when the pages of that time exceed it.  The shop then fetches the next
page in pieces, and opens a new stream when pages fit again.  It also opens a new stream
if a page arrives late, and such a page does not count as live.  Each request begins at
the last checkpoint, and so sends a key that has changed many times only once.  After 90
s the shop has a price from the last 15 s.

A line may become slow at any time, and one page within the old window then takes
minutes.  So head office announces a long page, and the shop fetches it in pieces if it
does not arrive in time.

``Line.follow`` returns a ``PacedFeed`` for each ``--pull`` and ``--receive``.  Head
office's half is ``_FeedBody`` in ``links/office/office.py``.  This module does no I/O.

The cases are ``test_a_line_that_becomes_slow`` and
``test_a_long_page_on_a_line_that_was_fast`` in ``links/test_slow_lines.py``.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any, Protocol

from msgspec.structs import replace

from twisted_kvs.core.errors import PeerError
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.base import RuleCall
from twisted_kvs.links.calls.downloads import Download
from twisted_kvs.links.calls.ends import AnswerTooLong, Closed, End, Feed
from twisted_kvs.links.calls.mirrors import Change, Follow, Page
from twisted_kvs.links.calls.pieces import WINDOW_S
from twisted_kvs.links.shop.transfer import Terms, World

from .throughput import WINDOW_BYTES_MIN, Throughput

LATE_S = 2 * WINDOW_S
"""A page is late if it is older than this: it may wait behind one other window."""
OVERDUE_WINDOWS = 3
"""An announced page is overdue after the time for so many windows."""
STREAMED_PAGES_MIN = 4
"""A feed that is catching up opens a stream if so many pages fit into the window.  For
fewer, the new connection costs more than the requests that it saves."""
LIST_SHARE = 4
"""The stream of a list gets a quarter of the window, since its pages only announce the
elements that need the line."""


class FeedLine(Protocol):
    """What a feed needs of its ``Line``."""

    office: End
    world: World
    terms: Terms
    down: Throughput
    downloads: dict[tuple[Rule, type], Download]

    def publish(self) -> None:
        """Set the size of batches after a window has changed."""

    def begin_download(self, call: RuleCall[Any]) -> Download:
        """Return a new download."""

    async def fetch_piece(self, download: Download) -> bytes | None:
        """Download the next piece; after the last, return the JSON of the answer."""


@dataclass(eq=False)
class _Stream:
    """One answer to ``Follow``; times are by the shop's clock."""

    feed: Feed
    opened_at: float
    opening_s: float
    """How long the request and the headers of the answer took."""
    burst_at: float
    """When head office has sent the first of the ``burst_bytes``."""
    burst_bytes: int = 0
    clock_offset_s: float | None = None
    """The shop's clock minus that of head office, plus the least delay of a page."""
    was_live: bool = False
    due_at: float = math.inf
    """When a page that head office has announced is overdue."""

    def sent_at(self, page: Page, now: float) -> float:
        """Return when head office has sent a page that has just arrived."""
        if self.clock_offset_s is None:  # The first page was sent with the headers.
            self.clock_offset_s = self.opened_at - page.read_at
        self.clock_offset_s = min(self.clock_offset_s, now - page.read_at)
        return page.read_at + self.clock_offset_s


class PacedFeed:
    """A ``Feed`` that consists of streams, and of pages that are fetched in pieces."""

    def __init__(self, line: FeedLine, call: Follow) -> None:
        self._line, self._call, self._now = line, call, line.world.now
        self._stream: _Stream | None = None
        self._is_closed = False
        earlier = line.downloads.get((call.rule, Follow))
        self._fetches = bool(earlier and earlier.call == call)
        """Whether the next page is fetched, not streamed."""
        self._download = earlier if self._fetches else None
        self.behind_since = math.inf
        """Since when the line has been holding up changes; infinite if it is not."""

    async def open(self) -> None:
        """Open a stream, unless the next page is to be fetched."""
        if self._fetches or self._stream:
            return
        line, call, began = self._line, self._call, self._now()
        share = 1 if call.rule.is_mirror else LIST_SHARE
        size = max(line.down.window_bytes // share, WINDOW_BYTES_MIN)
        call = replace(call, answer_bytes_max=size)
        feed = await line.office.follow(call)
        self._stream = _Stream(feed, self._now(), self._now() - began, began)
        if self._is_closed:
            self._end_stream()

    def close(self) -> None:
        self._is_closed, self.behind_since = True, math.inf
        self._end_stream()

    def _end_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream:
            stream.feed.close()

    async def next(self, wait_s: float | None = None) -> Page | None:
        """Return the next changes, or None after ``wait_s`` and one more request."""
        began = self._now()
        while not self._is_closed:
            await self.open()
            if stream := self._stream:
                left_s = wait_s and max(began + wait_s - self._now(), 0)
                try:
                    return await self._read(stream, left_s)
                except AnswerTooLong:
                    self._end_stream()
                    if not self._call.rule.is_mirror:
                        return await self._reopen_list()
                    self._fetches = True
                    self._fall_behind(self._now())
            elif self._fetches:
                if (page := await self._fetch()) and not self._is_closed:
                    return page
                is_over = wait_s is not None and self._now() - began >= wait_s
                if is_over and not self._is_closed:
                    return None
        raise Closed

    async def _reopen_list(self) -> Page:
        """
        Open a new stream for a list, and return a page that says that the list has
        changed.  The new stream omits earlier pushes, so the queue must look again.
        """
        await self.open()
        return Page([Change("")], "", live=True)

    async def _receive(self, stream: _Stream, wait_s: float | None) -> Page | None:
        """Return a stream's next page; raise ``AnswerTooLong`` if it is overdue."""
        down, began = self._line.down, self._now()
        until = math.inf if wait_s is None else began + wait_s
        while True:
            left_s = max(min(until, stream.due_at) - self._now(), 0)
            try:
                page = await stream.feed.next(left_s if left_s < math.inf else None)
            except PeerError:
                is_slow = not stream.was_live and self._now() - began > down.window_s
                if is_slow or stream.due_at < math.inf:
                    self._note_failure()
                raise
            if page is None and stream.due_at <= until:
                self._note_failure()
                raise AnswerTooLong
            if page is None:
                return None
            if page.checkpoint:
                stream.due_at = math.inf
                return page
            stream.due_at = self._now() + OVERDUE_WINDOWS * down.window_s
            if self._call.rule.is_mirror:
                self._fall_behind(self._now())

    def _note_failure(self) -> None:
        self._line.down.failed(self._line.down.window_bytes)
        self._line.publish()

    async def _read(self, stream: _Stream, wait_s: float | None) -> Page | None:
        page = await self._receive(stream, wait_s)
        if page is None or not self._call.rule.is_mirror:
            stream.was_live |= page is not None
            return page
        now = self._now()
        sent_at = stream.sent_at(page, now)
        self._measure(stream, page, sent_at)
        stream.was_live |= page.live
        if page.live and now - sent_at > LATE_S:
            self._end_stream()
            return self._pass_on(replace(page, live=False, is_late=True), sent_at)
        return self._pass_on(page, now)

    def _measure(self, stream: _Stream, page: Page, sent_at: float) -> None:
        """Adjust the window by a page's delay."""
        down, now = self._line.down, self._now()
        if sent_at - stream.burst_at > WINDOW_S:
            stream.burst_at, stream.burst_bytes = sent_at, 0
        stream.burst_bytes += len(gzip_messages.encode(page))
        took_s = now - stream.burst_at
        is_delayed = now - sent_at > down.window_s
        if took_s <= down.window_s or is_delayed:
            # A page's delay is known only beyond the least delay, so it may seem to
            # have taken no time.
            least_s = min(stream.opening_s, down.window_s)
            down.carried(stream.burst_bytes, max(took_s, least_s))
            self._line.publish()

    async def _fetch(self) -> Page | None:
        """Fetch a piece of the next page; return the page after its last piece."""
        line = self._line
        download = self._download = self._download or line.begin_download(self._call)
        self._fall_behind(download.began)
        if (text := await line.fetch_piece(download)) is None:
            return None
        page: Page = gzip_messages.decode(text, Page)
        fit_count = line.down.window_bytes / max(download.carried_bytes, 1)
        self._download = None
        self._fetches = not page.live and fit_count < STREAMED_PAGES_MIN
        if self._now() - download.began > LATE_S:
            page = replace(page, live=False, is_late=page.live)
        return self._pass_on(page, download.began)

    def _pass_on(self, page: Page, sent_at: float) -> Page:
        self._call = replace(self._call, since=page.checkpoint, past="")
        if page.live:
            self.behind_since = math.inf
            self._line.downloads.pop((self._call.rule, Follow), None)
        else:
            self._fall_behind(sent_at)
        return page

    def _fall_behind(self, since: float) -> None:
        if not self._is_closed:
            self.behind_since = min(self.behind_since, since)
