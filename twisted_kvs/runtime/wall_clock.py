"""
Keeps one wrong clock from ending TTLs early.

The third of three nodes is two hours behind, as after a dead battery.  It gets a PUT
with a TTL of an hour, so the value has already expired at the other two.  If it is two
hours ahead instead, and the primary, it finds every lock free.

So a node whose clock is far from the median of the members' clocks goes by that median.
Only the timestamps of its writes keep its own clock.

To compare the time in a message with the time of its arrival is not enough: after a
pause of this node, all its peers would seem to be behind.  A peer has read its clock
between a request and the answer, so an answer gives two bounds for that clock.  The
node corrects its time only as far as these bounds prove it wrong.

The bounds count from the monotonic clock.  So they hold in a partition, and a jump of
this node's clock is corrected before any command sees it.

``Messenger`` calls ``heard`` for each header.  The cases are in
``protocol/test_wrong_clocks.py``.

Rule: R27, expiry.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from math import inf

from twisted_kvs.core.causality import Name
from twisted_kvs.core.versions import CLOCK_SLACK_US

_UNKNOWN = -inf, inf


class WallClock:
    """The time of one node: its own wall clock, or the median of the members."""

    def __init__(self, own_us: Callable[[], int], now: Callable[[], float]) -> None:
        """
        :param own_us: returns the machine's wall clock, microseconds since the epoch.
        :param now: returns monotonic seconds.
        """
        self.own_us, self._now = own_us, now
        self.ahead_us = 0
        """How far ``own_us`` was ahead of the last result of ``now_us``."""
        self._peers: Callable[[], Collection[Name]] = tuple
        self._offsets: dict[Name, tuple[float, float]] = {}
        """For each peer, the least and the most by which its wall clock is ahead of
        this node's monotonic clock, in microseconds."""
        self._least_us, self._most_us = _UNKNOWN
        """The same bounds for the median.  Two clocks have none."""

    def follow(self, peers: Callable[[], Collection[Name]]) -> None:
        """Set the function that returns the other members."""
        self._peers = peers

    def now_us(self) -> int:
        """Return the time that TTLs go by, in microseconds since the epoch."""
        if not self._offsets and not self.ahead_us:
            return self.own_us()  # Without peers there is nothing to compare.
        own_us, steady_us = self.own_us(), self._now() * 1e6
        offset_us = own_us - steady_us
        if self._least_us - CLOCK_SLACK_US < offset_us < self._most_us + CLOCK_SLACK_US:
            self.ahead_us = 0
            return own_us
        if not all(map(self._peers().__contains__, self._offsets)):
            self._find_median()  # A member was removed.
            return self.now_us()
        median_us = int(steady_us + min(max(offset_us, self._least_us), self._most_us))
        self.ahead_us = own_us - median_us
        return median_us

    def heard(self, peer: Name, wall_us: int, asked_at: float) -> None:
        """
        Learn a peer's wall clock from a message that has just arrived.

        :param asked_at: when this node sent its request; ``-inf`` for that of a peer.
        """
        least, most = wall_us - self._now() * 1e6, wall_us - asked_at * 1e6
        old_least, old_most = old = self._offsets.get(peer, _UNKNOWN)
        # Keep the narrower bounds, unless the peer's clock has left them.
        if least <= old_most and old_least <= most:
            least, most = max(least, old_least), min(most, old_most)
        if (least, most) != old:
            self._offsets[peer] = least, most
            self._find_median()

    def earliest_us(self, peers: Iterable[Name], at: float) -> int:
        """
        Return a time that the own clocks of this node and of these peers have passed
        when news of a moment can first reach them.

        A peer counts only if its clock is certainly behind.  A smaller difference is
        less than the time that a message takes to that peer.

        :param at: the moment, in monotonic seconds.
        """
        own_us = self.own_us() - self._now() * 1e6
        bounds = [self._offsets.get(peer, _UNKNOWN) for peer in peers]
        behind = [least for least, most in bounds if most < own_us]
        return int(at * 1e6 + min(behind, default=own_us))

    def _find_median(self) -> None:
        peers = self._peers()
        offsets = self._offsets = {n: o for n, o in self._offsets.items() if n in peers}
        # This node is wrong only if a majority of all clocks is on one side of it.
        majority = (len(offsets) + 1) // 2 + 1
        self._least_us, self._most_us = _UNKNOWN
        if len(offsets) >= majority:
            self._least_us = sorted(least for least, _ in offsets.values())[-majority]
            self._most_us = sorted(most for _, most in offsets.values())[majority - 1]
