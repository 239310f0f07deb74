"""
Tracks which plain values a forgotten eviction may remove or bring back.

While a member is absent, a replica may forget the tombstones of evictions to save
space.  When the member returns, its writes of the evicted keys may count as outdated,
and are then dropped.  The control cluster forgets nothing, so these keys may differ.

Rule: R46, absent members.
"""

from __future__ import annotations

import math
from collections import defaultdict

from .plans import REPLICAS, Phase

REPORT_S = 3.0
"""Within this time after its return, a member has reported its writes, and compaction
waits for it again."""


class ForgottenEvictions:
    """
    Tracks the keys whose writes may count as outdated.

    A write can be outdated only for a replica that was apart from the writer, and knows
    an eviction of the key.  This follows from the plan, not from the state of a node.
    """

    def __init__(self) -> None:
        self._phase = Phase()
        self._met_at = {(a, b): -math.inf for a in REPLICAS for b in REPLICAS}
        """For each pair of replicas on the same side: when they met."""
        self._evicted: dict[str, set[int]] = defaultdict(set)
        self._missed_write: dict[str, set[int]] = defaultdict(set)

    def entered(self, phase: Phase, now: float) -> None:
        self._phase = phase
        pairs = [(a, b) for side in phase.sides for a in side for b in side]
        self._met_at = {pair: self._met_at.get(pair, now) for pair in pairs}
        for key, replicas in self._evicted.items():
            for at in sorted(replicas):
                self.evicted(at, key)

    def evicted(self, at: int, key: str) -> None:
        self._evicted[key].update(*[side for side in self._phase.sides if at in side])

    def written(self, at: int, key: str, now: float) -> None:
        for other in REPLICAS:
            if other != at and now < self._met_at.get((at, other), now) + REPORT_S:
                self._missed_write[key].add(other)

    def may_be_outdated(self, key: str) -> bool:
        return not self._evicted[key].isdisjoint(self._missed_write[key])
