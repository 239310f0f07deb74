"""A timer for one call at a time, which its owner starts and cancels repeatedly."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall, IReactorTime


class Timer:
    """Holds at most one delayed call."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._call: IDelayedCall | None = None
        self.is_set = False
        """Whether a call is pending.  It is False again when the call begins, so the
        called function may start the timer anew."""

    def start(self, delay_s: float, then: Callable[..., object], *args: object) -> None:
        """Call ``then(*args)`` after ``delay_s``; do nothing if a call is pending."""
        if not self.is_set:
            self._call = self._clock.callLater(delay_s, self._fire, then, *args)
            self.is_set = True

    def cancel(self) -> None:
        """Cancel the pending call, if there is one."""
        if self._call is not None:
            self._call.cancel()
            self._call, self.is_set = None, False

    def _fire(self, then: Callable[..., object], *args: object) -> None:
        self._call, self.is_set = None, False
        then(*args)
