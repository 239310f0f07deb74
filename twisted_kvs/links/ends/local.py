"""This cluster as one end of a link: passes each call to the part that answers it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, cast
from weakref import WeakKeyDictionary

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twisted_kvs.core.messages.results import Watched
from twisted_kvs.links.calls.base import Answer, Call, RuleCall
from twisted_kvs.links.calls.mirrors import (
    Follow,
    Page,
)
from twisted_kvs.links.calls.queues import Accept
from twisted_kvs.links.calls.reports import Report
from twisted_kvs.links.clock_offset import ClockOffset
from twisted_kvs.links.pause import PAUSE
from twisted_kvs.runtime.turn_budget import TurnBudget

from . import dispatch
from .feeds import Pages, ReadAhead
from .mirrors import MirrorEnd
from .office_time import moved
from .parts import Snapshots
from .pauses import unpaused
from .reports import LinkReports
from .setups import unless_dropped
from .store import LinkStore, shielded


@dataclass(frozen=True, eq=False)
class LocalEnd:
    """An ``End`` in this node's own cluster."""

    store: LinkStore
    shop: str
    """The name of the shop if this cluster is its head office; else empty."""
    page_cache: WeakKeyDictionary[Watched, Page]
    reports: LinkReports | None = None
    """
    Stores the reports.  It is shared, so that counts of waiting keys outlast a call.
    """
    turn: TurnBudget | None = None
    """At head office: the time that the calls of shops get in one reactor turn."""
    offset: ClockOffset = field(default_factory=ClockOffset)
    snapshots: Snapshots = field(default_factory=Snapshots)
    """At head office: shared by all shops."""

    async def ask(self, call: Call[Answer]) -> Answer:
        # Yield to the event loop: without a data directory, no call ever waits.
        await deferLater(self.store.node.runtime.clock, 0)
        if self.turn:
            await self.turn.wait_for_time()
        return cast(Answer, await shielded(self._answer(call)))

    async def _answer(self, call: Call[Any]) -> object:
        if isinstance(call, Report):
            return await (self.reports or LinkReports(self.store)).save(self.shop, call)
        assert isinstance(call, RuleCall), call
        store = await unpaused(self.store, self.shop, call.rule)
        if isinstance(call, Accept):
            store = await unless_dropped(store, self.shop, call.rule)
        ahead_us = self.offset.ahead_us
        answer = await dispatch.answer(
            store, self.shop, moved(call, ahead_us), ahead_us, self.snapshots
        )
        return moved(answer, -ahead_us)

    async def pages(self, call: Follow) -> Pages:
        await unpaused(self.store, self.shop, call.rule)
        end = MirrorEnd(self.store, self.shop, call.rule)
        return await _PausablePages.open(end, call, self.page_cache)

    async def follow(self, call: Follow) -> ReadAhead:
        opening = ensureDeferred(self.pages(call))
        result: Deferred[Pages] = Deferred()
        opening.addBoth(_deliver_or_close, result)
        pages = await result

        async def read() -> Page:
            return moved(await pages.read(), -self.offset.ahead_us)

        return ReadAhead(read, pages.close, self.store.node.runtime.clock)


class _PausablePages(Pages):
    """A feed that ends before it shows a write of an unfinished restore."""

    async def _admit(self, page: Page) -> bool:
        # Without any pause, one read serves all the shops that share the page.
        end = self.end
        if (
            not (page.changes or page.reset)
            or not (await end.store.read(PAUSE)).version
        ):
            return True
        await unpaused(end.store, end.shop, end.rule)
        return False


def _deliver_or_close(pages: Pages | Failure, result: Deferred[Any]) -> None:
    """Pass on a feed, or close it if the link has been stopped meanwhile."""
    if not result.called:
        result.callback(pages)
    elif isinstance(pages, Pages):
        pages.close()
