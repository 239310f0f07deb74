"""
Spaces out the pages of key listings, so that they do not slow down other clients.

Here a page is one batch of a listing or of the change feed.  It keeps the event loop
busy for about as long as a hundred reads.  While the node is busy, pages get less than
a tenth of the loop's time.  While it is idle, they follow each other at once.
"""

from __future__ import annotations

from twisted.internet.task import deferLater

from twisted_kvs.requests.in_flight import InFlight
from twisted_kvs.runtime.environment import Runtime

TIME_RATIO = 0.08
"""The fraction of a busy event loop's time that pages may take."""
SAMPLE_S = 0.001
BUSY_FRACTION = 0.25
"""The node is busy if the event loop uses more than this fraction of a core for
``SAMPLE_S``, or if other operations are running."""
WAIT_MAX_S = 0.15
"""The longest delay of a page.  Less than ``read_hedge_s``, or another replica would be
asked for the page, too."""


class ListingThrottle:
    """Throttles pages of key listings and of the change feed while the node is busy."""

    def __init__(self, runtime: Runtime, in_flight: InFlight) -> None:
        self._runtime = runtime
        self._in_flight = in_flight
        self._waiting = 0
        self._free_at = self._page_s = 0.0

    async def wait(self) -> None:
        """Wait until the event loop is idle, or the next page's delay is over."""
        runtime, now = self._runtime, self._runtime.now()
        until = max(self._free_at, now)
        self._free_at = until + self._page_s / TIME_RATIO
        until = min(until, now + WAIT_MAX_S)
        self._waiting += 1
        try:
            while now < until and await self._is_busy():
                now = runtime.now()
        finally:
            self._waiting -= 1

    async def _is_busy(self) -> bool:
        """Measure for ``SAMPLE_S`` whether other work needs the event loop."""
        runtime = self._runtime
        began, cpu_s = runtime.now(), runtime.cpu_s()
        await deferLater(runtime.clock, SAMPLE_S)
        used = (runtime.cpu_s() - cpu_s) / (runtime.now() - began)
        return used > BUSY_FRACTION or self._in_flight.count > self._waiting

    def charge(self, seconds: float) -> None:
        """Record how long a page has taken, which delays the next pages."""
        self._page_s = seconds
        self._free_at = max(self._free_at, self._runtime.now() + seconds / TIME_RATIO)
