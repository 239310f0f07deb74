"""The change feed of one rule, as the pages that a link reads."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from weakref import WeakKeyDictionary

from attrs import define
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twisted_kvs.core.errors import NotServing
from twisted_kvs.core.messages.results import Watched
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.links.calls.ends import Closed
from twisted_kvs.links.calls.mirrors import (
    Follow,
    Page,
)
from twisted_kvs.requests.feed.watching import Watch

from .mirrors import MirrorEnd


class Pages:
    """The change feed of one rule in this cluster."""

    def __init__(
        self, end: MirrorEnd, watch: Watch, cache: WeakKeyDictionary[Watched, Page]
    ) -> None:
        """:param cache: shared by all shops, since most get the same changes."""
        self.end, self._watch, self._page_cache = end, watch, cache
        self.close = watch.close

    @classmethod
    async def open(
        cls, end: MirrorEnd, call: Follow, cache: WeakKeyDictionary[Watched, Page]
    ) -> Pages:
        past = await end.payload(call.past) if end.rule.is_mirror else EMPTY_PAYLOAD
        watch = await end.watch(call.since, with_patches=call.with_patches, past=past)
        return cls(end, watch, cache)

    async def read(self) -> Page:
        if (watched := await self._watch.next()) is None:
            raise NotServing("the change feed has ended")
        if (page := self._page_cache.get(watched)) is None:
            page = self.end.page_of(watched)
            if await self._admit(page):
                self._page_cache[watched] = page
        return page

    async def _admit(self, page: Page) -> bool:
        """Check a new page; return whether it may be cached for other readers."""
        return True


@define(eq=False, repr=False, slots=False)
class ReadAhead:
    """A ``Feed`` that reads one ``Page`` ahead, so that ``next`` can have a timeout."""

    _read: Callable[[], Awaitable[Page]]
    _close: Callable[[], None]
    _clock: IReactorTime

    def __attrs_post_init__(self) -> None:
        self._result: Page | Failure | None = None
        self._arrived: Deferred[None] | None = None
        self._reading = ensureDeferred(self._fetch())

    async def _fetch(self) -> None:
        try:
            self._deliver(await self._read())
        except Exception:
            self._deliver(Failure())

    def _deliver(self, result: Page | Failure) -> None:
        if not isinstance(self._result, Failure):
            self._result, waiter = result, self._arrived
            if waiter is not None and not waiter.called:
                waiter.callback(None)

    async def next(self, wait_s: float | None = None) -> Page | None:
        if self._result is None and wait_s != 0:
            self._arrived = Deferred()
            if wait_s is not None:
                self._arrived.addTimeout(wait_s, self._clock, lambda *_: None)
            await self._arrived
        if isinstance(page := self._result, Failure):
            page.raiseException()
        if page is not None:
            self._result = self._arrived = None
            self._reading = ensureDeferred(self._fetch())
        return page

    def close(self) -> None:
        self._deliver(Failure(Closed()))
        self._close()
        self._reading.cancel()
