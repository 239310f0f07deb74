"""
Which faults weaken which guarantee of ``docs/guide/guarantees.md``, and for how long.

This is the only place that lists the excuses for two winners of a conditional write,
non-linearizable commands, stale answers and refused requests.

Rules: R43, pops; R44, blocked clients; R53, majority keys; R55, early answers.
"""

from __future__ import annotations

from .events import Cause

SETTLED_S = 5.0
"""Seconds after a fault in which there may be two primaries, or none: the nodes need
this long to notice dead and returning members."""
CONVERGE_S = 10.0
"""Seconds after a fault in which an answer may still be marked as stale."""
SILENT_S = 3.0
"""For this long, nodes still send requests to a replica that has fallen silent."""
WAITS_S = 7.0
"""Seconds after which a Redis write that finds no replica with all data may fail with
``UNKNOWN`` (it may have run) instead of ``TRYAGAIN`` (it has not): by then, one of the
node's attempts to forward it may have run."""
DISK_RETRY_S = 1.5
"""Seconds after a disk was full or slow in which writes may still be refused: a node
retries a full disk once a second."""

PARTITIONED = (
    Cause.BLOCKED,
    Cause.LOST_MESSAGE,
    Cause.STALL,
    Cause.DEATH,
    Cause.STALLED_DISK,
    Cause.SPLIT,
    Cause.LAST_REPLICA_STOPS,
)
"""The faults that the guarantees count as a partition or a node failure."""

TWO_WINNERS = (
    *PARTITIONED,
    Cause.LOST_DISK,
)
"""The faults after which two conditional writes that exclude each other may both
succeed."""

NO_ORDER = (
    *(cause for cause in TWO_WINNERS if cause is not Cause.STALL),
    Cause.GIVEN_UP,
    Cause.KILL,
    Cause.NEW_REPLICAS,
    Cause.FULL_PENDING,
)
"""The faults after which Redis writes need not be linearizable."""

SLOW_PRIMARY = (Cause.SLOW_TAKEOVER, Cause.SLOW_NETWORK, Cause.PAUSE)
"""The faults that can keep a primary from answering within a second.  A Redis write
outlasts them; a read or an HTTP request does not."""

OLD_READS = (*NO_ORDER, Cause.STALL, *SLOW_PRIMARY)
"""The faults after which a Redis read may go around the primary, and miss a write."""

NO_REPLICA = (*OLD_READS, Cause.FULL_DISK)
"""The faults after which a node may reach no primary in time, so that a request which
needs the primary gets 503 or ``TRYAGAIN``."""

FAILOVER = tuple(cause for cause in NO_REPLICA if cause is not Cause.NEW_REPLICAS)
"""The faults after which a node may close its Redis connections, because a replica
lacks writes that were answered early."""

LATE_COMMIT = (Cause.KILL, Cause.FULL_DISK, Cause.SLOW_DISK, Cause.PAUSE, Cause.BUSY)
"""The faults of a node after which it may commit early answers later than promised."""

NO_ANSWER = (
    Cause.CONNECTIVITY_CHANGE,
    Cause.LOST_MESSAGE,
    Cause.KILL,
    Cause.SPLIT,
    Cause.PAUSE,
    Cause.SLOW_DISK,
    Cause.SLOW_NETWORK,
    Cause.LAST_REPLICA_STOPS,
)
"""The faults after which a replica may get a request and not answer in time, so that
the client gets 504 or ``UNKNOWN``."""

LARGE_READ_S = 10.0
"""The time that a proxy has for the result of a large HTTP read, in its second try."""

SECOND_FETCH_S = 0.5
"""How long a replica may wait for missing writes in the second try of a large read."""

HANDOVER = (Cause.STOP, Cause.START, Cause.VIEW_CHANGE, Cause.RETURN)
"""The planned events that may change the primary: stops, starts, view changes and its
return to the first site.  Between far nodes that change takes longer than the one
second that an HTTP request may take, so a conditional write may get 503 or 504."""

STALE = (
    # NEW_REPLICAS may last beyond convergence, so its own causes are listed instead.
    *(cause for cause in NO_REPLICA if cause is not Cause.NEW_REPLICAS),
    Cause.DOWN,
    Cause.START,
    Cause.STOP,
    Cause.VIEW_CHANGE,
    Cause.REMOVED,
    Cause.NOT_ADDED,
    Cause.SLOW_DISK,
)
"""The faults after which an answer may have ``KVS-Stale``, and a Redis client may read
an older value."""

NO_COPY = tuple(
    c for c in STALE if c not in (Cause.DOWN, Cause.REMOVED, Cause.NOT_ADDED)
)
"""The faults after which a node may acknowledge a write without waiting for a second
copy."""

APART = tuple(
    c for c in STALE if c not in (Cause.VIEW_CHANGE, Cause.REMOVED, Cause.NOT_ADDED)
)
"""
The faults after which the members may not all reach each other in time.  During a
view change, majority keys are safe only if they do.
"""

NO_VOTE = (
    *(c for c in STALE if c is not Cause.BLOCKED),
    Cause.CONNECTIVITY_CHANGE,
    Cause.BUSY,
)
"""The faults within a side that has the majority, after which it may refuse majority
keys."""

BELIEVED_DEAD = (
    Cause.BLOCKED,
    Cause.LOST_MESSAGE,
    Cause.PAUSE,
    Cause.SLOW_NETWORK,
    Cause.SPLIT,
    Cause.START,
    Cause.STOP,
    Cause.ROLLBACK,
    Cause.VIEW_CHANGE,
    Cause.REMOVED,
)
"""The faults after which a node may believe a running member dead.  Load is not among
them."""

NO_DELIVERY = (*BELIEVED_DEAD, Cause.KILL, Cause.NOT_ADDED, Cause.DUPLICATE)
"""The faults after which a subscriber may miss a pub/sub message, and PUBLISH may
neither count that subscriber nor wait for it."""

CONFIRMED_S = 0.5
"""Seconds after the reply to a pop by which a healthy cluster has recorded that the
reply was delivered, so that the popped elements are not put back."""
REQUEUED_S = 2.0
"""Seconds after a planned change of the primary by which the new one knows all blocked
clients, in their order."""

DELAYS = (Cause.PAUSE, Cause.SLOW_NETWORK, Cause.SLOW_DISK, Cause.BUSY)
"""The faults that only slow down pops, their replies and their confirmations."""

NO_WAITING_ORDER = tuple(cause for cause in NO_REPLICA if cause not in DELAYS)
"""The faults after which blocked clients may get elements out of their order."""
