"""How long a Redis client may wait for a reply, by ``docs/guide/guarantees.md``."""

from __future__ import annotations

from .events import Cause, Timeline

REPLY_S = 1.0
"""In a healthy cluster; also for a plain command, unless a node is busy or behind."""
FAILOVER_S = 12.0
"""For a decision or an increment while the primary changes, or cannot be reached."""
BUSY_S = 60.0
"""For any command while a node works on it."""
_RECENT_S = 5.0
_BUSY = (Cause.SLOW_DISK, Cause.BUSY)
_FAILOVER = tuple(
    cause for cause in Cause if cause not in (Cause.WRONG_CLOCK, Cause.DUPLICATE)
)


def reply_limit_s(timeline: Timeline, sent: float, *, plain: bool) -> float:
    """
    Return the seconds within which a command must get its reply.

    :param plain: whether neither it nor a command that shares its request needs a
        decision, or changes a merging value, and its node does not wait for the data.
    """
    if timeline.find(_BUSY, since=sent - REPLY_S):
        return BUSY_S
    if not plain and timeline.find(_FAILOVER, since=sent - _RECENT_S):
        return FAILOVER_S
    return REPLY_S
