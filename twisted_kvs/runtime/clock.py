"""
The monotonic clock of nodes and clients, which keeps running during a system suspend.

``time.monotonic`` stops during a suspend on Linux and macOS.  After the wake-up,
everything older than the pause would count as recent.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial

seconds: Callable[[], float] = time.monotonic
"""Return the monotonic time in seconds, from an arbitrary start; it never goes back."""

if sys.platform == "linux":
    seconds = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
elif sys.platform == "darwin":
    # On macOS, the clock that stops during a suspend is CLOCK_UPTIME_RAW.
    seconds = partial(time.clock_gettime, time.CLOCK_MONOTONIC_RAW)


class Stalls:
    """
    Detects stalls of this process, such as a pause or a blocked reactor.

    A periodic timer calls ``beat``.  A call that is more than ``LATE_S`` late is a
    stall.
    """

    LATE_S = 0.5

    def __init__(self, now: Callable[[], float], interval_s: float) -> None:
        """Expect a call of ``beat`` every ``interval_s`` seconds."""
        self._now, self._gap_s_max = now, interval_s + self.LATE_S
        self._last_beat_at, self._stall_ended_at = float("inf"), float("-inf")

    def beat(self) -> None:
        """Record that the process runs."""
        self._stall_ended_at, self._last_beat_at = self.last(), self._now()

    def last(self) -> float:
        """Return when the last stall ended; now, if the timer is overdue."""
        now = self._now()
        return (
            now if now - self._last_beat_at > self._gap_s_max else self._stall_ended_at
        )
