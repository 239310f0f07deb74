"""Measure the lag of the event loop (the reactor)."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator

from twisted.application.service import Service
from twisted.internet.interfaces import IReactorTime

from twisted_kvs.metrics import Metric, gauge
from twisted_kvs.runtime.timer import Timer


class TurnProbe(Service):
    """
    Measures event loop lag: the longest reactor turn, by how late a timer fires.

    The timer is due every ``INTERVAL_S``.  If it fires late, the reactor was busy for
    that long, or the process did not get a processor.  The result can be up to one
    interval too low, so it is most accurate for long turns.  The intervals are longer
    while the process is idle, so that the probe does not take most of its CPU time.
    """

    INTERVAL_S = 0.05
    IDLE_INTERVAL_S = 0.5
    BUSY_FRACTION = 0.1
    """Above this fraction of a CPU the process counts as busy, and the lag is probed
    more often."""
    WINDOW_S = 10.0
    WINDOWS = 6

    def __init__(
        self, clock: IReactorTime, *, cpu_s: Callable[[], float] = time.process_time
    ) -> None:
        self._clock = clock
        self._cpu_s, self._used_s = cpu_s, cpu_s()
        self._longest_by_window: deque[float] = deque([0.0], maxlen=self.WINDOWS)
        self._window_ends_at = 0.0
        self._timer = Timer(clock)
        self._due_at = 0.0

    @property
    def longest_s(self) -> float:
        """The duration of the longest turn in the last minute."""
        return max(self._longest_by_window)

    def startService(self) -> None:
        super().startService()
        self._window_ends_at = self._clock.seconds() + self.WINDOW_S
        self._set_timer()

    def stopService(self) -> None:
        super().stopService()
        self._timer.cancel()

    def metrics(self) -> Iterator[Metric]:
        yield gauge(
            "kvs_reactor_turn_longest_seconds",
            "Longest time in the last minute for which the event loop was blocked, by "
            "its own work or by waiting for a CPU; probed every 0.05 s while busy.",
            self.longest_s,
        )

    def _set_timer(self) -> None:
        used_s, self._used_s = self._used_s, self._cpu_s()
        interval_s = self.IDLE_INTERVAL_S
        if self._used_s - used_s >= self.BUSY_FRACTION * self.INTERVAL_S:
            interval_s = self.INTERVAL_S
        self._due_at = self._clock.seconds() + interval_s
        self._timer.start(interval_s, self._record_lag)

    def _record_lag(self) -> None:
        now = self._clock.seconds()
        if now >= self._window_ends_at:
            self._longest_by_window.append(0.0)
            self._window_ends_at = now + self.WINDOW_S
        self._longest_by_window[-1] = max(
            self._longest_by_window[-1], now - self._due_at
        )
        self._set_timer()
