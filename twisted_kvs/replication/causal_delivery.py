"""
Causal delivery of the writes that another site pushes (R39).

Pushes of different nodes overtake each other.  A client that saw a write before the
writes that it comes after would wait for another site with its next read, and so would
all Redis clients of its node.  So the push waits, and not the clients.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

from twisted.internet.task import deferLater

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import VersionVector, join, leq
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Version

LOOK_S = 0.01
"""How often replicated writes from another site, held back to keep causal order, are
checked for whether the writes that they depend on have arrived."""


async def in_causal_order(
    runtime: Runtime, replica: Replica, versions: list[Version], *, limit_s: float
) -> AsyncIterator[list[Version]]:
    """
    Yield the versions that a peer has pushed, in consecutive groups, each as soon as
    this replica has all writes that the group causally depends on.

    The first versions do not wait for the last: a missing write may in turn depend on
    them.  Versions that still wait after ``limit_s`` are left out.
    """
    until = runtime.now() + limit_s
    while versions and runtime.now() < until:
        if ready := _count_ready(versions, replica.applied.vv):
            yield versions[:ready]
            versions = versions[ready:]
        else:
            await deferLater(runtime.clock, LOOK_S)


def _count_ready(versions: Sequence[Version], vv: VersionVector) -> int:
    """
    Count the leading versions of a peer's push that can be applied now: all writes that
    they causally depend on are covered by ``vv`` or are part of the push.
    """
    known = join(vv, dict(version.dot for version in versions))
    # The writes of a batch have one past, so they are never divided (R21).
    waiting = (at for at, one in enumerate(versions) if not leq(one.past, known))
    return next(waiting, len(versions))
