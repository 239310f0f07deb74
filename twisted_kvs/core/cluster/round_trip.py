"""
Estimates the network's round-trip time to a peer from the times that its answers take.

An answer may also wait for a new connection, a disk or a busy process, so each time is
an upper bound.  The estimate is a windowed minimum, as in Cardwell et al., "BBR:
congestion-based congestion control", 2016.

Rule: R40, round trips.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

WINDOW_S = 5.0
WINDOW_ANSWERS = 4
"""A window of measurements ends only when it has this many answers, so that one slow
answer after a pause is not taken for distance."""


@dataclass(slots=True)
class RoundTrip:
    """The shortest time that a peer's answers took, in this window and the last."""

    seconds: float | None = None
    """The estimated round-trip time; None until the peer has answered a few times."""
    _shortest_s: float = math.inf
    _answers: int = 0
    _window_ends: float = -math.inf

    def may_exceed(self, limit_s: float) -> bool:
        """
        Whether the first answers, too few for an estimate, all exceeded the limit.
        """
        return self.seconds is None and limit_s < self._shortest_s < math.inf

    def add(self, took_s: float, now: float, *, lag_s: float = 0.0) -> None:
        """
        Record how long the peer took to answer a message.

        :param lag_s: how much of that time the load of both nodes can explain.  This
            part never raises the estimate.
        """
        if lag_s and self.seconds is not None and took_s > self.seconds:
            took_s = max(took_s - lag_s, self.seconds)
        self._answers += 1
        if took_s < self._shortest_s:
            self._shortest_s = took_s
        if self._answers >= WINDOW_ANSWERS and now >= self._window_ends:
            self.seconds, self._shortest_s = self._shortest_s, math.inf
            self._answers, self._window_ends = 0, now + WINDOW_S
        elif self.seconds is not None and took_s < self.seconds:
            self.seconds = took_s
