"""The state that all checkers of one cluster share."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from twisted_kvs.simulation.excuses.events import Timeline, Verdicts
from twisted_kvs.simulation.model.oracle import Oracle
from twisted_kvs.simulation.world.cluster import SimulatedCluster


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """A cluster, its writes and faults, and the counts of events and cases."""

    cluster: SimulatedCluster
    oracle: Oracle
    timeline: Timeline
    events: Counter[str]
    verdicts: Verdicts
    removed_at: dict[str, float] = field(default_factory=dict)
    """When a node has last evicted or flushed each key."""
