"""What the checkers of one cluster share."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from .cluster import SimulatedCluster
from .excuses import Timeline, Verdicts
from .late_writes import LateWrites
from .oracle import Oracle


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """A cluster, its writes, what was done to it, and what was judged."""

    cluster: SimulatedCluster
    oracle: Oracle
    timeline: Timeline
    late: LateWrites
    events: Counter[str]
    verdicts: Verdicts
