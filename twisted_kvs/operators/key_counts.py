"""
Gets the number of keys in each Redis database for ``INFO`` and the web UI, which must
neither wait nor fail.

A replica has the counts.  If it cannot give them, as while it merges a large
delta, this node lists the keys instead, in the background and seldom.

Rule: R24, lists.
"""

from __future__ import annotations

from twisted.internet.defer import ensureDeferred
from twisted.logger import Logger

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.gc.key_counts import KeyCounts, recounted
from twisted_kvs.core.keys.databases import BEFORE_ENCODED
from twisted_kvs.core.messages.options import ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import COUNTS, LISTED_MAX, Operation, Selection
from twisted_kvs.core.messages.results import Listed, Rejected
from twisted_kvs.core.payload import Payload
from twisted_kvs.requests.reads import ReadRequests
from twisted_kvs.requests.request import SEVERAL_KEYS
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.waiters import Waiters

WAIT_S = 0.25
"""How long after the start of a key count callers wait for it; then they get the
previous count."""


class KeyCounter:
    """Asks for the key counts, one request at a time, and keeps the last answer."""

    _log = Logger()

    def __init__(self, runtime: Runtime, reads: ReadRequests) -> None:
        self._runtime, self._reads = runtime, reads
        self._last_counts: KeyCounts = {}
        self.counted_at: float | None = None
        """When the last complete count of keys began."""
        self._listed_at = self._listing_s = 0.0
        """When the last listing of several pages ended, and how long it took."""
        self._began: float | None = None
        """When the running count of keys began; None if none is running."""
        self._waiting = Waiters[None]()

    async def databases(self, payload: Payload, *, rest: int) -> KeyCounts:
        """
        Return the key counts of the Redis databases that have keys; empty until the
        first count has ended.

        :param payload: a causal payload; a new count includes the writes that it names.
        :param rest: a long listing is reused for this many times its duration.
        """
        now = self._runtime.now()
        if self._began is None:
            self._began = now
            may_list = now >= self._listed_at + rest * self._listing_s
            ensureDeferred(self._recount(payload, now, may_list=may_list))
        if self._began is not None and (left_s := self._began + WAIT_S - now) > 0:
            clock = self._runtime.clock
            await self._waiting.wait().addTimeout(left_s, clock, lambda *_: None)
        return self._last_counts

    async def _recount(self, payload: Payload, began: float, *, may_list: bool) -> None:
        try:
            page = await self._page(COUNTS, payload)
            counts = page.counts if page else None
            if page and counts is None and may_list:
                counts = await self._list(payload, began)
            if page and counts is not None:
                self._last_counts = dict(sorted(counts.items()))
                if page.fresh:
                    self.counted_at = began
        except KVSError:
            pass  # Clients check their connection with INFO, so it must not fail.
        except Exception:
            self._log.failure("internal error while counting keys")
        self._began = None
        self._waiting.wake(None)

    async def _list(self, payload: Payload, began: float) -> KeyCounts | None:
        counts: KeyCounts = {}
        after: str | None = BEFORE_ENCODED
        while after is not None:
            # Other requests run between two pages; see ``ListingThrottle``.
            selection = Selection(after=after, limit=LISTED_MAX, values=False)
            if (page := await self._page(selection, payload)) is None:
                return None
            if after != BEFORE_ENCODED:
                self._listed_at = self._runtime.now()
                self._listing_s = self._listed_at - began
            after = page.next
            counts = recounted(counts, (), [(e.key, e.expires) for e in page.entries])
        return counts

    async def _page(self, selection: Selection, payload: Payload) -> Listed | None:
        options = RequestOptions(read=ReadOptions(selection=selection))
        page = await self._reads.route_read(
            Operation.KEYS, SEVERAL_KEYS, payload, options
        )
        if isinstance(page, Rejected):
            raise page.error
        assert isinstance(page, Listed), page
        # Prefer the last counts to a stale page: a proxy that reaches no replica knows
        # only its own writes.
        return page if page.fresh or self.counted_at is None else None
