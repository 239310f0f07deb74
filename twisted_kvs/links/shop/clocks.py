"""
Measures how far the shop's clock is ahead of head office's, and notices its jumps.

The shop's end converts expiry times by that offset (``ends/office_time.py``).  That
does not help the keys that it has already.  Head office runs ``SET price:offer 1 EX
600``, and a shop mirrors the key.  When the shop's clock jumps an hour ahead, the key
expires there, and head office's change feed has nothing to report.

So after a clock has changed, and the offset is measured again, the mirror compares its
ends (``mirrors/checks.py``), which brings the price back.

``Link`` calls ``Clocks.look`` twice a second, and ``compare`` with each answer of head
office to a report.  ``NodeLinks`` watches head office's own clock with ``Jumps``.

The case is ``test_the_clock_jumps`` in ``links/test_wrong_clocks.py``.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.links.clock_offset import ClockOffset

SKEW_S = 5.0
"""A smaller difference or jump is ignored: it changes a key's life no more than the
delay of a live mirror does."""
SLACK_S = 2.0
"""The offset stays while it is wrong by less, since a new one copies all keys with a
TTL again."""


@dataclass(eq=False)
class Jumps:
    """Notices when a wall clock moves against the monotonic clock."""

    offset_s: float
    """The wall clock minus the monotonic clock."""

    def look(self, *, wall_s: float, now: float) -> float:
        """Return by how much the wall clock has jumped since the last look, or 0."""
        jump_s, self.offset_s = wall_s - now - self.offset_s, wall_s - now
        return jump_s if abs(jump_s) > SKEW_S else 0.0


class Clocks:
    """What a link knows about the wall clocks of its ends."""

    def __init__(self, offset: ClockOffset, *, wall_s: float, now: float) -> None:
        """:param offset: is kept up to date, in whole seconds; 0 within ``SKEW_S``."""
        self._jumps, self._offset = Jumps(wall_s - now), offset
        self.changes = 0
        """How often a clock has jumped, or their difference has changed."""
        self.settled_changes = 0
        """``changes`` when the offset was last measured.  A check is useless before
        that: the keys that it repairs might expire again."""

    @property
    def ahead_s(self) -> float:
        """How far the shop's clock is ahead."""
        return self._offset.ahead_us / 1e6

    def _set(self, ahead_s: float) -> None:
        is_far = abs(ahead_s) > SKEW_S
        self._offset.ahead_us = round(ahead_s) * 1_000_000 if is_far else 0

    def look(self, *, wall_s: float, now: float) -> None:
        """Notice a jump of the shop's clock."""
        if jump_s := self._jumps.look(wall_s=wall_s, now=now):
            self.changes += 1
            self._set(self.ahead_s + jump_s)

    def compare(self, office_s: float, *, wall_s: float, took_s: float) -> None:
        """
        Update the difference between the clocks from an answer of head office.

        :param office_s: head office's time in the answer.
        :param wall_s: the shop's time when the answer has arrived.
        :param took_s: how long the call has taken.
        """
        # Head office has read its clock at some moment while the call was under way.
        least_s, most_s = wall_s - took_s - office_s, wall_s - office_s
        if not least_s - SLACK_S <= (before_s := self.ahead_s) <= most_s + SLACK_S:
            self._set(min(max(least_s, 0.0), most_s))
            self.changes += self.ahead_s != before_s
        self.settled_changes = self.changes
