"""
Counts the keys of each database for INFO, at a bounded cost.

The store knows only how many versions it has, with deletions and expired values.  So
the keys are listed; a large store seldom, and in the background.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.logger import Logger

from twisted_kvs.core.databases import BEFORE_MARKED, database_and_name
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.requests import LISTED_MAX, Needs, Selection
from twisted_kvs.node import Node
from twisted_kvs.requests.steps import Way

from .pace import TimeSlice
from .session import RedisSession

WAIT_S = 0.25
"""How long after its start a count is waited for."""
FEW_KEYS = 100
"""So few are counted each time."""
REST = 20
"""A count of more keys is used for this many times its duration."""


@dataclass(slots=True)
class KeyCount:
    """The keys of one database."""

    keys: int = 0
    expiring: int = 0
    left_ms: int = 0
    """The sum of the times to live."""


class Census:
    """The last count of one node."""

    _log = Logger()

    def __init__(self, node: Node, session: RedisSession, pace: TimeSlice) -> None:
        self._runtime, self._session, self._pace = node.runtime, session, pace
        self._last: dict[int, KeyCount] = {}
        self._next_at = 0.0
        self._began: float | None = None
        """When the count has begun that is under way."""
        self._waiting: list[Deferred[None]] = []

    async def databases(self) -> dict[int, KeyCount]:
        """Return the databases that have keys; none before a count has ended."""
        now = self._runtime.now()
        if self._began is None and now >= self._next_at:
            self._began = now
            ensureDeferred(self._renew(now))
        if self._began is not None and (left_s := self._began + WAIT_S - now) > 0:
            self._waiting.append(Deferred())
            clock = self._runtime.clock
            await self._waiting[-1].addTimeout(left_s, clock, lambda *_: None)
        return self._last

    async def _renew(self, began: float) -> None:
        is_small = False
        try:
            self._last = await self._count()
            is_small = sum([one.keys for one in self._last.values()]) <= FEW_KEYS
        except KVSError:
            pass  # Clients check their connection with INFO, so it must not fail.
        except Exception:
            self._log.failure("internal error while counting keys")
        now = self._runtime.now()
        self._next_at = now if is_small else now + REST * (now - began)
        self._began = None
        waiting, self._waiting = self._waiting, []
        for one in waiting:
            if not one.called:
                one.callback(None)

    async def _count(self) -> dict[int, KeyCount]:
        counts: defaultdict[int, KeyCount] = defaultdict(KeyCount)
        after: str | None = BEFORE_MARKED
        while after is not None:
            await self._pace.keep()
            selection = Selection(after=after, limit=LISTED_MAX, values=False)
            page = await self._session.page(selection, Way(Needs.READS, ordered=False))
            if not page.fresh and self._last:
                # A proxy that reaches no replica lists only its own writes.
                return self._last
            after, wall_us = page.next, self._runtime.wall_us()
            for entry in page.entries:
                count = counts[database_and_name(entry.key)[0]]
                count.keys += 1
                if entry.expires:
                    count.expiring += 1
                    count.left_ms += max(entry.expires - wall_us, 0) // 1000
        return dict(sorted(counts.items()))
