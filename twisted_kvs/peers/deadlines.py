"""
The time limits of requests to peers, with one timer for all of them.

Nearly every request ends long before its limits.  Twisted keeps a cancelled timer until
it would have been due, and wakes the process for it.  With a timer for each request, a
node that is nearly idle would be woken twice as often.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.interfaces import IReactorTime

from twisted_kvs.core.errors import (
    AnswerTooSlow,
    PeerError,
    PeerTimedOut,
    PeerUnreachable,
)
from twisted_kvs.runtime.timer import Timer


class Alarm:
    """
    One shared timer for the timeouts of all requests to peers.

    It stays set when the request that it was set for has ended, and is then reused for
    later requests.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self.clock = clock
        self._deadlines: dict[Deadlines, None] = {}
        self._rings_at = 0.0
        self._timer = Timer(clock)

    def watch(self, deadlines: Deadlines) -> None:
        """Check a request's deadlines whenever one is due, until ``leave``."""
        self._deadlines[deadlines] = None
        next_at = deadlines.next_at
        if not self._timer.is_set or next_at < self._rings_at:
            self._set(next_at)

    def leave(self, deadlines: Deadlines) -> None:
        """Stop checking a request's deadlines."""
        self._deadlines.pop(deadlines, None)

    def stop(self) -> None:
        self._timer.cancel()

    def _set(self, at: float) -> None:
        self.stop()
        self._rings_at = at
        self._timer.start(max(at - self.clock.seconds(), 0), self._ring)

    def _ring(self) -> None:
        for deadlines in list(self._deadlines):
            deadlines.check()
        if self._deadlines:
            self._set(min(deadlines.next_at for deadlines in self._deadlines))


class Deadlines:
    """
    The three timeouts of one request to a peer.

    They limit connecting, the time without progress afterwards, and the whole request.
    """

    def __init__(
        self,
        alarm: Alarm,
        total_s: float,
        progress_s: float,
        expired: Callable[[PeerError], None],
    ) -> None:
        """
        Start the timeout for the whole request.

        :param expired: called at most once, with the error for the limit that was
            exceeded.
        """
        self._alarm = alarm
        self._total_s = total_s
        self._progress_s = progress_s
        self._expired: Callable[[PeerError], None] | None = expired
        self._total_at = alarm.clock.seconds() + total_s
        self._connect_at: float | None = None
        self._connect_s = 0.0
        self._progress_at = 0.0
        self._is_answering = False

    @property
    def next_at(self) -> float:
        """When the request's next timeout expires, if there is no progress before."""
        pending = self._progress_at if self._connect_at is None else self._connect_at
        return min(pending, self._total_at)

    def connecting(self, connect_s: float) -> None:
        self._connect_s = connect_s
        self._connect_at = self._alarm.clock.seconds() + connect_s
        self._alarm.watch(self)

    def connected(self, upload_s: float) -> None:
        self._total_s += upload_s
        self._total_at += upload_s
        self._connect_at = None
        self._progress_at = self._alarm.clock.seconds() + self._progress_s
        self._alarm.watch(self)

    def extend(self, more_s: float) -> None:
        """Note that the answer has begun, and allow more time for its body."""
        self._is_answering = True
        self._total_s += more_s
        self._total_at += more_s

    def progress(self) -> None:
        self._progress_at = self._alarm.clock.seconds() + self._progress_s

    def stop(self) -> None:
        self._alarm.leave(self)
        # Drop the callback: its reference cycle would keep the request in memory.
        self._expired = None

    def check(self) -> None:
        now, expired = self._alarm.clock.seconds(), self._expired
        if expired is None or now < self.next_at:
            return
        self.stop()
        if self._connect_at is not None:
            limit_s = min(self._connect_s, self._total_s)
            expired(PeerUnreachable(f"no connection within {limit_s:g} s"))
        elif now >= self._total_at:
            is_arriving = self._is_answering and now < self._progress_at
            error = AnswerTooSlow if is_arriving else PeerTimedOut
            expired(error(f"no complete answer within {self._total_s:g} s"))
        else:
            expired(PeerTimedOut(f"no data for {self._progress_s:g} s"))
