"""
Which causes weaken which promise of ``docs/guide/guarantees.md``, and for how long.

This is the only place that lists excuses of one winner, one order, fresh answers and
refusals.  Excuses that concern single writes are in ``late_writes.py``.
"""

from __future__ import annotations

from .events import Cause

SETTLED_S = 5.0
"""For so long after an event two replicas may decide, or none: until dead members are
noticed, and those that return are known."""
CONVERGE_S = 10.0
"""For so long after an event an answer may be marked as stale."""
SILENT_S = 3.0
"""For so long after a replica has fallen silent, requests are still sent to it."""
WAITS_S = 7.0
"""A Redis write that has waited this long for a replica with all data gets ``UNKNOWN``
instead of ``TRYAGAIN`` if one of its tries may have run."""
DISK_RETRY_S = 1.5
"""For so long after a disk was full or slow, writes may be refused: a full disk is
tried once a second."""

TWO_WINNERS = (
    Cause.CUT,
    Cause.LOST_MESSAGE,
    Cause.STALL,
    Cause.DEATH,
    Cause.SPLIT,
    Cause.LOST_DISK,
    Cause.OLD_DISK,
    Cause.TWIN,
    Cause.RAN_ALONE,
    # The last release does not hand the primary over.
    Cause.OLD_STOP,
    Cause.OLD_VIEW_CHANGE,
    Cause.LAST_REPLICA_STOPS,
)
"""Two conditional writes that exclude each other may both succeed."""

NO_ORDER = (
    *TWO_WINNERS,
    Cause.KILL,
    Cause.NEW_REPLICAS,
    Cause.FULL_DISK,
    # Plain commands wait 0.6 s for a takeover, and 0.4 s for a silent primary.
    Cause.SLOW_TAKEOVER,
    Cause.SLOW_NETWORK,
    Cause.PAUSE,
)
"""Redis commands may have no single order."""

NO_ANSWER = (
    Cause.NEW_CUT,
    Cause.LOST_MESSAGE,
    Cause.KILL,
    Cause.SPLIT,
    Cause.PAUSE,
    Cause.SLOW_DISK,
    Cause.SLOW_NETWORK,
    Cause.OLD_STOP,
    Cause.LAST_REPLICA_STOPS,
)
"""A replica may get a request, and not answer in time: 504 or ``UNKNOWN``."""

NO_REPLICA = NO_ORDER
"""A node may reach no primary in time: 503 or ``TRYAGAIN`` for a decision."""

STALE = (
    # That one may last beyond convergence; the acts that bring it about are listed.
    *(cause for cause in NO_REPLICA if cause is not Cause.NEW_REPLICAS),
    Cause.DOWN,
    Cause.START,
    Cause.STOP,
    Cause.VIEW_CHANGE,
    Cause.REMOVED,
    Cause.NOT_ADDED,
    Cause.SLOW_DISK,
)
"""An answer may have ``KVS-Stale``, and a Redis client may read an older value."""

NO_COPY = tuple(
    c for c in STALE if c not in (Cause.DOWN, Cause.REMOVED, Cause.NOT_ADDED)
)
"""A node may acknowledge a write without waiting for a second copy."""

BELIEVED_DEAD = (
    Cause.CUT,
    Cause.LOST_MESSAGE,
    Cause.PAUSE,
    Cause.SLOW_NETWORK,
    Cause.SPLIT,
    Cause.TWIN,
    Cause.START,
    Cause.STOP,
    Cause.OLD_DISK,
    Cause.ROLLBACK,
    Cause.VIEW_CHANGE,
    Cause.REMOVED,
)
"""A node may believe a running member dead.  Load is no such cause."""

NO_DELIVERY = (*BELIEVED_DEAD, Cause.KILL, Cause.NOT_ADDED, Cause.DUPLICATE)
"""A subscriber may miss a message, and PUBLISH may not count it or wait for it."""
