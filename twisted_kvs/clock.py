"""
The clock by which nodes and clients measure time: it goes on while the machine is
suspended.

``time.monotonic`` stands still then on Linux and macOS.  After the wake-up, everything
older than the pause would count as recent.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial

seconds: Callable[[], float] = time.monotonic
"""Return seconds since some moment; never goes back."""

if sys.platform == "linux":
    seconds = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
elif sys.platform == "darwin":
    # There the clock that stands still is CLOCK_UPTIME_RAW.
    seconds = partial(time.clock_gettime, time.CLOCK_MONOTONIC_RAW)


class Stalls:
    """Notices when the process stands still, by a regular beat that comes late."""

    LATE_S = 0.5

    def __init__(self, now: Callable[[], float], interval_s: float) -> None:
        """Expect a beat every ``interval_s``."""
        self._now, self._gap_s = now, interval_s + self.LATE_S
        self._beaten, self._ended = float("inf"), float("-inf")

    def beat(self) -> None:
        """Note that the process runs."""
        self._ended, self._beaten = self.last(), self._now()

    def last(self) -> float:
        """Return when the last stall has ended."""
        now = self._now()
        return now if now - self._beaten > self._gap_s else self._ended
