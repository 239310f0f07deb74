"""
Virtual time, and the clock of a process, which can be suspended.

Invariant: the clock of a process shows the common time.  Calls that became due while
the process was suspended run when it is resumed: late, as after SIGSTOP and SIGCONT.
A pause of its virtual machine is different: the clock stays behind, and no call is
late.
Simulated CPU work moves a process ahead of the common time, and the process is busy
until the common time has caught up.
"""

from __future__ import annotations

import math
from bisect import insort
from collections.abc import Callable
from operator import attrgetter

from twisted.internet.base import DelayedCall
from twisted.internet.task import Clock

from twisted_kvs.runtime.timer import Timer
from twisted_kvs.runtime.wall_clock import WallClock

CALLS_MAX = 1000
"""The most timers of a killed process that still run, so that its operations end."""


class SimulatedClock(Clock):
    """
    A virtual clock that is fast with many timers, but cannot reschedule them.

    Twisted's own ``Clock`` sorts all calls whenever one is added and whenever one runs.
    """

    def callLater(
        self,
        delay: float,
        callable: Callable[..., object],  # noqa: A002  # as in Twisted
        *args: object,
        **kw: object,
    ) -> DelayedCall:
        """Schedule a call; of two for the same moment the first one runs first."""
        assert delay >= 0, "Twisted's reactors refuse this, too"
        at, calls = self.seconds() + delay, self.calls
        call = DelayedCall(
            at, callable, args, kw, calls.remove, _refuse_reset, self.seconds
        )
        insort(calls, call, key=_time)
        return call

    def advance(self, amount: float) -> None:
        """Let time pass, and run the calls that are due then."""
        self.rightNow += amount
        # As in a reactor, what is scheduled after some work waits for the next turn.
        calls, now = self.calls, self.seconds()
        while calls and calls[0].time <= now:
            call = calls.pop(0)
            call.called = 1
            call.func(*call.args, **call.kw)


_time = attrgetter("time")


def _function(call: DelayedCall) -> object:
    """Return the function that a call is for, also if a ``Timer`` makes the call."""
    is_timer = isinstance(getattr(call.func, "__self__", None), Timer)
    return call.args[0] if is_timer else call.func


def _refuse_reset(call: DelayedCall) -> None:
    raise NotImplementedError("a scheduled call cannot be moved")


class WatchedClock(WallClock):
    """A node's time, which tells the checkers each reading."""

    def __init__(
        self,
        own_us: Callable[[], int],
        now: Callable[[], float],
        on_reading: Callable[[int], None],
    ) -> None:
        super().__init__(own_us, now)
        self._on_reading = on_reading

    def now_us(self) -> int:
        self._on_reading(wall_us := super().now_us())
        return wall_us


class ProcessClock(SimulatedClock):
    """A clock whose timers fire only in ``run_due``, so that it can be suspended."""

    behind_s = 0.0
    """How long the clock has stood still while its virtual machine was paused."""
    worked_s = 0.0
    """The CPU time that the process has used."""
    _busy_until = -math.inf

    def __init__(self, time: Clock) -> None:
        super().__init__()
        self._time = time
        self._freezes: list[tuple[float, float]] = []
        """The end time and the length of each pause in which this clock stood still."""

    def record_freeze(self, seconds: float) -> None:
        self.behind_s += seconds
        self._freezes.append((self._time.rightNow, seconds))

    def frozen_s(self, since: float) -> float:
        """
        Return for how long this clock has stood still since a past moment.

        :param since: that moment as the process would estimate it, unaware of the
            pauses: the common time, less what this clock has counted since.
        """
        frozen_s = 0.0
        for ended, seconds in reversed(self._freezes):
            if ended >= since - frozen_s:
                frozen_s += seconds
        return frozen_s

    def seconds(self) -> float:
        now = float(self._time.rightNow) - self.behind_s
        return now if now >= self._busy_until else self._busy_until

    def work(self, seconds: float) -> None:
        """Let time pass for this process alone, within one reactor turn."""
        self.worked_s += seconds
        self._busy_until = self.seconds() + seconds

    @property
    def lead_s(self) -> float:
        """For how long CPU work still keeps the process busy."""
        return self.seconds() - (float(self._time.rightNow) - self.behind_s)

    def next_at(self) -> float:
        """Return when the next timer is due, in the common time; infinity if none."""
        return self.calls[0].time + self.behind_s if self.calls else math.inf

    def due(self) -> bool:
        return self.next_at() <= self._time.rightNow

    def run_out(self) -> None:
        """Fire the remaining timers of a dead process, each at its own time."""
        self._time, self.behind_s, self._busy_until = Clock(), 0.0, -math.inf
        fired = set()
        for _ in range(CALLS_MAX):
            # Stop once each function has run: some timers repeat forever, such as the
            # check of a port's connections.
            if all(_function(call) in fired for call in self.calls):
                return
            fired.add(_function(self.calls[0]))
            self._time.rightNow = self.next_at()
            self.run_due()

    def run_due(self) -> None:
        """Run all calls that are due, in the order of their times."""
        if self.due():
            self.advance(0)
