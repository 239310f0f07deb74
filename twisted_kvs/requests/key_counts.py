"""
Counts the keys of each Redis database for ``INFO`` and the web UI, at a bounded cost.

The store knows only how many versions it has, including tombstones and expired values.
So the keys are counted by listing them; in a large store seldom, and in the background.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.logger import Logger

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.databases import BEFORE_MARKED, database_and_name
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.requests import (
    LISTED_MAX,
    Operation,
    RequestOptions,
    Selection,
)
from twisted_kvs.core.messages.results import Listed, Rejected
from twisted_kvs.core.payload import Payload

from .reads import ReadRequests

WAIT_S = 0.25
"""How long after the start of a key count callers wait for it; then they get the
previous count."""
FEW_KEYS = 100
"""Up to this many keys, each request counts anew instead of using the last count."""


@dataclass(slots=True)
class KeyCount:
    """How many keys a database has, and how many of them have a TTL."""

    keys: int = 0
    expiring: int = 0
    left_ms: int = 0
    """The sum of the remaining TTLs of the database's keys."""


class KeyCounter:
    """Counts the keys in the background, and caches the result."""

    _log = Logger()

    def __init__(self, runtime: Runtime, reads: ReadRequests) -> None:
        self._runtime, self._reads = runtime, reads
        self._last: dict[int, KeyCount] = {}
        self.counted_at: float | None = None
        """When the last complete count of keys began."""
        self._ended_at = self._cost_s = 0.0
        self._began: float | None = None
        """When the running count of keys began; None if none is running."""
        self._waiting: list[Deferred[None]] = []

    async def databases(self, payload: Payload, *, rest: int) -> dict[int, KeyCount]:
        """
        Return the key counts of the Redis databases that have keys; empty until the
        first count has ended.

        :param payload: a causal payload; a new count includes the writes that it names.
        :param rest: a count of many keys is reused for this many times its duration.
        """
        now = self._runtime.now()
        if self._began is None and now >= self._ended_at + rest * self._cost_s:
            self._began = now
            ensureDeferred(self._renew(payload, now))
        if self._began is not None and (left_s := self._began + WAIT_S - now) > 0:
            self._waiting.append(Deferred())
            clock = self._runtime.clock
            await self._waiting[-1].addTimeout(left_s, clock, lambda *_: None)
        return self._last

    async def _renew(self, payload: Payload, began: float) -> None:
        is_small = False
        try:
            if (counts := await self._count(payload)) is not None:
                self._last, self.counted_at = counts, began
            is_small = sum([one.keys for one in self._last.values()]) <= FEW_KEYS
        except KVSError:
            pass  # Clients check their connection with INFO, so it must not fail.
        except Exception:
            self._log.failure("internal error while counting keys")
        self._ended_at = self._runtime.now()
        self._cost_s = 0.0 if is_small else self._ended_at - began
        self._began = None
        waiting, self._waiting = self._waiting, []
        for one in waiting:
            if not one.called:
                one.callback(None)

    async def _count(self, payload: Payload) -> dict[int, KeyCount] | None:
        counts: defaultdict[int, KeyCount] = defaultdict(KeyCount)
        after: str | None = BEFORE_MARKED
        while after is not None:
            # Between two pages other requests have their turn, see ``PageThrottle``.
            selection = Selection(after=after, limit=LISTED_MAX, values=False)
            options = RequestOptions(selection=selection)
            page = await self._reads.look(Operation.KEYS, "", payload, options)
            if isinstance(page, Rejected):
                raise page.error
            assert isinstance(page, Listed), page
            if not page.fresh and self._last:
                # A proxy that reaches no replica lists only its own writes.
                return None
            after, wall_us = page.next, self._runtime.wall_us()
            for entry in page.entries:
                count = counts[database_and_name(entry.key)[0]]
                count.keys += 1
                if entry.expires:
                    count.expiring += 1
                    count.left_ms += max(entry.expires - wall_us, 0) // 1000
        return dict(sorted(counts.items()))
