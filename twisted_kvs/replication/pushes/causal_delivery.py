"""
Keeps the clients of one site from waiting for writes that still travel from another.

The pushes of different nodes overtake each other.  Nodes 0 and 1 are at one site, and
node 2 is far away::

    node 0    writes twice; the second push to node 2 waits for the answer to the first
    node 1    has both writes, and makes a third, which depends on them
    node 2    gets the third write before the second

If node 2 showed the third write, its reader's causal payload would name the second.
That client's next read would wait for the other site.  So would all Redis clients of
the node, because they share one payload.

So node 2 holds the push back until it has the writes that the push depends on.  Its
clients see the older value a little longer, and do not wait.  To drop the push and pull
instead would cost another round trip, although the missing write is about to arrive.

``PushReceiver`` calls ``in_causal_order`` for each push from another site, and pulls if
the time limit passes.

The case is ``test_writes_of_two_far_nodes`` in ``protocol/test_sites.py``.  All
cases: ``docs/internals/protocol/sites.md``.

Rules: R21, batches; R39, sites; R52, long steps.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

from twisted.internet.task import deferLater

from twisted_kvs.core.causality import VersionVector, including, leq
from twisted_kvs.core.gc.bulk_seals import first_counter
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Version
from twisted_kvs.runtime.environment import Runtime

POLL_S = 0.01
"""How often a push that is held back checks whether the writes before it have come."""


async def in_causal_order(
    runtime: Runtime, replica: Replica, versions: list[Version], *, limit_s: float
) -> AsyncIterator[list[Version]]:
    """
    Yield pushed versions in batches, each once the replica has all writes that its
    versions depend on (their past).

    The first versions do not wait for the last, because a write that is still missing
    may itself depend on the first versions.  Versions that still wait after ``limit_s``
    are left out.
    """
    until = runtime.now() + limit_s
    while versions and runtime.now() < until:
        if ready := _count_ready(versions, replica.applied.vv):
            yield versions[:ready]
            versions = versions[ready:]
        else:
            await deferLater(runtime.clock, POLL_S)


def _count_ready(versions: Sequence[Version], vv: VersionVector) -> int:
    """Count the leading versions of a push whose past is in ``vv`` or in the push."""
    known = vv
    for version in versions:
        # Ignore a version after a gap in the counters; a long Redis command that is
        # stored in parts leaves a gap.
        if known.get(version.actor, 0) == first_counter(version) - 1:
            known = including(known, version.dot)
    # The writes of a batch have one past, so they are never divided.
    waiting = (at for at, one in enumerate(versions) if not leq(one.past, known))
    return next(waiting, len(versions))
