"""
Keeps a replaced value from coming back if its successor has an earlier timestamp.

``SET n 100`` runs at 10:00.  In a partition, one side runs ``INCR n``.  The primary of
the other side, whose clock is behind, runs ``SET n 5`` at 8:00.  A join knows plain
values only by their timestamps, so it takes the 5 for a value that the counter has seen
and replaced, and shows 101 instead of 6.  A concurrent ``EXPIRE`` brings the 100 back,
too, since it keeps that timestamp.

So a Redis write is dated just after the values that it replaces.  But it follows no
timestamp from the future: one fast clock would decide the conflicts of a key for hours.

``Replica.put_together`` and ``LongBatch`` call ``above_replaced``.  The case is
``test_as_with_right_clocks`` in ``protocol/test_wrong_clocks.py``.

Rule: R2, a write is one immutable version.
"""

from __future__ import annotations

from msgspec.structs import replace

from twisted_kvs.core.causality import COUNTER_MAX
from twisted_kvs.core.values import merges
from twisted_kvs.core.versions import CLOCK_SLACK_US, Outlines, Version, dominates

_STEP_US = 2
"""A renewal of the replaced value may have gained one microsecond."""


def above_replaced(
    write: Version, siblings: Outlines, *, ts: int, wall_us: int
) -> Version:
    """
    Return a new write with a timestamp above those of the siblings that it replaces.

    :param ts: this node's own clock; a renewal or a seal has another timestamp.
    :param wall_us: the time by the median of the members' clocks.
    """
    later = [
        old.ts
        for old in siblings
        if ts < old.ts <= wall_us + CLOCK_SLACK_US and dominates(write, old)
    ]
    # A CRDT records by itself what it has replaced.
    if not later or write.ts != ts or merges(write.value):
        return write
    return replace(write, ts=min(max(later) + _STEP_US, COUNTER_MAX))
