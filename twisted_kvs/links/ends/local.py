"""This cluster as one end of a link: passes each call to the part that answers it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, cast
from weakref import WeakKeyDictionary

from attrs import define
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twisted_kvs.core.errors import BadRequest, NotServing
from twisted_kvs.core.messages.results import Watched
from twisted_kvs.links import calls
from twisted_kvs.links.calls import Answer, Call, Closed, Follow, Page
from twisted_kvs.requests.feed.watching import Watch

from .mirrors import MirrorEnd
from .queues import QueueEnd
from .reports import LinkReports
from .store import LinkStore, shielded


class Pages:
    """The change feed of one rule in this cluster."""

    def __init__(
        self, end: MirrorEnd, watch: Watch, cache: WeakKeyDictionary[Watched, Page]
    ) -> None:
        """:param cache: shared by all shops, since most get the same changes."""
        self._end, self._watch, self._page_cache = end, watch, cache
        self.close = watch.close

    async def read(self) -> Page:
        if (watched := await self._watch.next()) is None:
            raise NotServing("the change feed has ended")
        if (page := self._page_cache.get(watched)) is None:
            page = self._page_cache[watched] = self._end.page_of(watched)
        return page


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


@dataclass(frozen=True, eq=False)
class LocalEnd:
    """An ``End`` in this node's own cluster."""

    store: LinkStore
    shop: str
    """The name of the shop if this cluster is its head office; else empty."""
    page_cache: WeakKeyDictionary[Watched, Page]

    async def ask(self, call: Call[Answer]) -> Answer:
        # Yield to the event loop: without a data directory, no call ever waits.
        await deferLater(self.store.node.runtime.clock, 0)
        return cast(Answer, await shielded(self._answer(call)))

    def _answer(self, call: Call[Any]) -> Awaitable[object]:
        if isinstance(call, calls.Report):
            return LinkReports(self.store).save(self.shop, call)
        assert isinstance(call, calls.RuleCall), call
        mirror = MirrorEnd(self.store, self.shop, call.rule)
        queue = QueueEnd(self.store, self.shop, call.rule)
        match call:
            case calls.ReadPart():
                return mirror.read_part(call)
            case calls.FindMissing():
                return mirror.find_missing(call)
            case calls.ListNames():
                return mirror.list_names(call)
            case calls.Load():
                return mirror.load()
            case calls.Apply():
                return mirror.apply(call)
            case calls.Publish():
                return mirror.publish(call)
            case calls.Offer():
                return queue.offer(call)
            case calls.LastReceived():
                return queue.last_received()
            case calls.Accept():
                return queue.accept(call)
        raise BadRequest("this call needs a stream")

    async def pages(self, call: Follow) -> Pages:
        end = MirrorEnd(self.store, self.shop, call.rule)
        return Pages(end, await end.watch(call.since), self.page_cache)

    async def follow(self, call: Follow) -> ReadAhead:
        opening = ensureDeferred(self.pages(call))
        result: Deferred[Pages] = Deferred()
        opening.addBoth(_deliver_or_close, result)
        pages = await result
        return ReadAhead(pages.read, pages.close, self.store.node.runtime.clock)


def _deliver_or_close(pages: Pages | Failure, result: Deferred[Any]) -> None:
    """Pass on a feed, or close it if the link has been stopped meanwhile."""
    if not result.called:
        result.callback(pages)
    elif isinstance(pages, Pages):
        pages.close()
