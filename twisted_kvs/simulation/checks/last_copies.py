"""
Checks that a node which may be thrown away has no write that all members lack.

Invariant: once its removal has succeeded, or it has stopped in order after a forced
removal, the disk of another node has all that the node had.

Rule: R16, view.
"""

from __future__ import annotations

from collections.abc import Collection

from twisted_kvs.core.causality import Name, VersionVector, leq
from twisted_kvs.simulation.excuses.destruction import vv_on
from twisted_kvs.simulation.excuses.events import Cause, Verdicts
from twisted_kvs.simulation.model.oracle import joined
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import SimulatedCluster


def check_copied(
    cluster: SimulatedCluster,
    verdicts: Verdicts,
    gone: Collection[Name],
    had: VersionVector,
    excuse: Cause | None,
) -> None:
    """Check that the disks of the nodes that stay have these writes."""
    disks = cluster.disks
    left = joined(*[vv_on(disks[name]) for name in disks if name not in gone])
    if verdicts.judges("promises: last copies", excuse) and not leq(had, left):
        problem = f"{sorted(gone)} left with the last copy of {had}; others have {left}"
        raise Violation("promises", problem)
