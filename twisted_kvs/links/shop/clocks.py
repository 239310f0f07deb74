"""
Notices wrong clocks, which make mirrored keys expire too early or too late.

Head office runs ``SET price:offer 1 EX 600``, and a shop mirrors the key.  A TTL
travels as a point in time.  When the shop's clock jumps an hour ahead, the key expires
there.  Correcting the clock is not enough: the key stays deleted, and head office's
change feed has nothing to report.

So a mirror does not count as live while the clocks differ.  After a clock has changed,
and the two agree again, the mirror compares its ends (``mirrors/checks.py``), which
brings the price back.

``Link`` calls ``Clocks.look`` twice a second, and ``compare`` with each answer of head
office to a report.  ``NodeLinks`` watches head office's own clock with ``Jumps``.

The case is ``test_keys_that_have_expired_early_return`` in
``tests/links/test_status.py``.
"""

from __future__ import annotations

from dataclasses import dataclass

SKEW_S = 5.0
"""A smaller difference or jump is ignored: it changes a key's life no more than the
delay of a live mirror does."""
SLACK_S = 2.0
"""The error of a comparison: the header ``Date`` has only whole seconds."""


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

    def __init__(self, *, wall_s: float, now: float) -> None:
        self._jumps = Jumps(wall_s - now)
        self._ahead_s = 0.0
        """How far the shop's clock is ahead; 0 unless that exceeds ``SKEW_S``."""
        self.changes = 0
        """How often a clock has jumped, or their difference has changed."""
        self.settled_changes = 0
        """``changes`` when the clocks were last seen to agree.  A check is useless
        before that: the keys that it repairs would expire again."""

    def look(self, *, wall_s: float, now: float) -> None:
        """Notice a jump of the shop's clock."""
        if self._jumps.look(wall_s=wall_s, now=now):
            self.changes += 1

    def compare(self, office_s: float, *, wall_s: float, took_s: float) -> None:
        """
        Update the difference between the clocks from an answer of head office.

        :param office_s: head office's time in the answer.
        :param wall_s: the shop's time when the answer has arrived.
        :param took_s: how long the call has taken.
        """
        # Head office has read its clock at some moment while the call was under way.
        least_s, most_s = wall_s - took_s - office_s, wall_s - office_s
        if not least_s - SLACK_S <= self._ahead_s <= most_s + SLACK_S:
            ahead_s = min(max(least_s, 0.0), most_s)
            ahead_s = ahead_s if abs(ahead_s) > SKEW_S else 0.0
            self.changes += ahead_s != self._ahead_s
            self._ahead_s = ahead_s
        if not self._ahead_s:
            self.settled_changes = self.changes

    @property
    def reason(self) -> str:
        """What is wrong with the clocks; empty if they agree."""
        if not (seconds := abs(self._ahead_s)):
            return ""
        amount = f"{seconds:.0f} s" if seconds < 120 else f"{seconds / 60:.0f} minutes"
        side = "ahead of" if self._ahead_s > 0 else "behind"
        return (
            f"the shop's clock is {amount} {side} that of head office, so mirrored "
            "keys expire too early or too late; set the clock"
        )
