"""Measure the lag of the event loop (the reactor)."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator

from twisted.application.service import Service
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twisted_kvs.metrics import Metric, gauge


class TurnProbe(Service):
    """
    Measures event loop lag: the longest reactor turn, by how late a timer fires.

    The timer is due every ``STEP_S``.  If it fires late, the reactor was busy for that
    long, or the process did not get a processor.  A turn is measured as up to one step
    shorter than it was, so the longest turns are measured best.  The steps are longer
    while the process is idle, so that the probe does not take most of its CPU time.
    """

    STEP_S = 0.05
    IDLE_STEP_S = 0.5
    BUSY_SHARE = 0.1
    """Above this share of a CPU the process counts as busy, and the lag is probed more
    often."""
    SLICE_S = 10.0
    SLICES = 6

    def __init__(
        self, clock: IReactorTime, *, cpu_s: Callable[[], float] = time.process_time
    ) -> None:
        self._clock = clock
        self._cpu_s, self._used_s = cpu_s, cpu_s()
        self._slices: deque[float] = deque([0.0], maxlen=self.SLICES)
        self._slice_ends = 0.0
        self._pending: IDelayedCall | None = None
        self._due = 0.0

    @property
    def longest_s(self) -> float:
        """The duration of the longest turn in the last minute."""
        return max(self._slices)

    def startService(self) -> None:
        super().startService()
        self._slice_ends = self._clock.seconds() + self.SLICE_S
        self._next()

    def stopService(self) -> None:
        super().stopService()
        if self._pending is not None:
            self._pending.cancel()
            self._pending = None

    def metrics(self) -> Iterator[Metric]:
        yield gauge(
            "kvs_reactor_turn_longest_seconds",
            "Longest time in the last minute for which the event loop was blocked, by "
            "its own work or by waiting for a CPU; probed every 0.05 s while busy.",
            self.longest_s,
        )

    def _next(self) -> None:
        used_s, self._used_s = self._used_s, self._cpu_s()
        step_s = self.IDLE_STEP_S
        if self._used_s - used_s >= self.BUSY_SHARE * self.STEP_S:
            step_s = self.STEP_S
        self._due = self._clock.seconds() + step_s
        self._pending = self._clock.callLater(step_s, self._woken)

    def _woken(self) -> None:
        now = self._clock.seconds()
        if now >= self._slice_ends:
            self._slices.append(0.0)
            self._slice_ends = now + self.SLICE_S
        self._slices[-1] = max(self._slices[-1], now - self._due)
        self._next()
