"""
Causal delivery of the writes that another site pushes.

Pushes of different nodes overtake each other.  A client that saw a write before the
writes that it depends on would wait for another site with its next read, and so would
all Redis clients of its node.  So the receiver delays such a push, and the clients need
not wait.

Rules: R21, batches; R39, sites; R52, long steps.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

from twisted.internet.task import deferLater

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import VersionVector, including, leq
from twisted_kvs.core.gc.bulk_seals import first_counter
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Version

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
