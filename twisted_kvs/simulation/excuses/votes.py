"""
Records the faults that excuse a stale reply for a majority key.

Majority keys are safe because any two majorities share a member that remembers its
vote.  That fails when a disk is lost, when view changes overlap, and when the members
do not all reach each other during a view change.  A command may then miss what clients
were told before that fault ended, but only until the cluster has converged.

Rule: R53, majority keys.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from twisted_kvs.core.causality import Name
from twisted_kvs.simulation.world.cluster import SimulatedCluster

from .events import Cause, Timeline
from .promises import APART, CONVERGE_S, SETTLED_S, STALE

RECORDED_S = 2.0
"""A change of the view lasts this much longer than the members' views differ: until the
old votes have expired, and the new members have voted."""


@dataclass(slots=True)
class _Gap:
    ended: float
    converged: float = math.inf


class VoteGaps:
    """
    Keeps the last fault of each of these causes; call ``on_time_step`` after every time
    step.
    """

    def __init__(self, cluster: SimulatedCluster, timeline: Timeline) -> None:
        self._cluster, self._timeline = cluster, timeline
        self._gaps: dict[Cause, _Gap] = {}
        self._orders: dict[Name, tuple[Name, ...]] = {}
        """Each node's view, also while it is down; empty if it is no member of it."""
        self._recent: set[tuple[Name, ...]] = set()
        """The orders of members that nodes have had since the last complete change."""
        self._differed_at = -math.inf

    def on_time_step(self) -> None:
        timeline, now = self._timeline, self._timeline.now
        for name in timeline.affected_nodes(Cause.LOST_DISK, since=0.0):
            lost_at = timeline.last_at(Cause.LOST_DISK, name)
            if lost_at > self._gaps.get(Cause.LOST_DISK, _Gap(-math.inf)).ended:
                self._gaps[Cause.LOST_DISK] = _Gap(lost_at)
        self._record_view_gaps()
        for gap in self._gaps.values():
            is_due = gap.ended + CONVERGE_S < now < gap.converged
            if is_due and not timeline.find(STALE, since=now - CONVERGE_S):
                gap.converged = now

    def _record_view_gaps(self) -> None:
        find, now = self._timeline.find, self._timeline.now
        for name, node in self._cluster.nodes.items():
            self._orders[name] = () if node.members.removed else node.members.view.order
        orders = set(filter(None, self._orders.values()))
        if len(orders) > 1 or (self._recent and not orders <= self._recent):
            self._differed_at = now
        is_complete = now > self._differed_at + RECORDED_S
        self._recent = orders if is_complete else self._recent | orders
        if is_complete or not find([Cause.VIEW_CHANGE], since=0.0):
            return
        if len(self._recent) > 2 or find(APART, since=now - SETTLED_S):
            self._gaps[Cause.VIEW_CHANGE] = _Gap(now)

    def between(self, earlier: float, later: float) -> Cause | None:
        """Return why a command may miss an earlier one, given when both were sent."""
        for cause, gap in self._gaps.items():
            if earlier <= gap.ended and later <= gap.converged:
                return cause
        return None
