"""
Notices when a history stops being strict.

A history is *strict* until the simulator causes a lost write or a stale node, as the
guarantees define them.  Then it is destructive.  To judge what may follow these events,
a checker would have to follow each write through compaction and catch-up.  So a
destructive history must keep only the promises that no event excuses.  The written
scenarios in ``tests/slow/protocol/`` assert the other promises.

Rule: R55, early answers.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable

from attrs import define

from twisted_kvs.core.causality import Name, VersionVector, leq
from twisted_kvs.core.replica.records.cuts import below
from twisted_kvs.core.versions import Version
from twisted_kvs.simulation.model.oracle import joined
from twisted_kvs.simulation.world.cluster import Process, SimulatedCluster
from twisted_kvs.simulation.world.disk import SimulatedDisk

from .events import Cause, Timeline


@define(eq=False, repr=False, slots=False)
class Destruction:
    """
    Ends the strict part of a history when the only copy of a write is lost, or a node
    with old state writes.
    """

    _cluster: SimulatedCluster
    _timeline: Timeline
    _promised: Callable[[Name], VersionVector]
    """Returns the vector of a node's writes, those in its log included."""

    def __attrs_post_init__(self) -> None:
        self._removed_at: dict[Name, float] = {}
        self._may_be_given_up = False
        """Whether a removed node has had the only copy of a write for so long that the
        cluster may declare the write lost."""
        self._missed_vv: dict[Name, VersionVector] = {}
        """For a node that was removed: what may have been compacted without it."""

    def has_only_copy(self, name: Name) -> bool:
        """Return whether a node's disk has a write that no other member's disk has."""
        cluster = self._cluster
        # Leave out the nodes that are dropping their data: their copies will be gone.
        dropping = [
            process.name
            for process in cluster.processes
            if not leq(process.node.replica.durable.vv, process.node.replica.applied.vv)
        ]
        others = cluster.disks.keys() - {name, *dropping, *self._removed_at}
        return not leq(self._on_disks([name]), self._on_disks(others))

    def on_version(self, process: Process, version: Version) -> None:
        """Notice a write at a node that is not added yet, or is back with old data."""
        timeline, name = self._timeline, process.name
        if timeline.find([Cause.NOT_ADDED], since=timeline.now, node=name):
            timeline.destroy(Cause.RAN_ALONE)
        missed = self._missed_vv.get(name, {})
        if not (version.is_seal or leq(missed, process.node.replica.applied.vv)):
            timeline.destroy(Cause.OLD_COPY)

    def on_time_step(self) -> None:
        """
        Notice a write whose only copy is at a node that compaction does not await.
        """
        cluster, timeline, now = self._cluster, self._timeline, self._timeline.now
        if self._removed_at:
            # Update the timeline first: in the middle of a time step it has not
            # recorded yet that the removals still hold.
            timeline.record_active_faults()
        removed = timeline.affected_nodes(Cause.REMOVED, since=now)
        self._removed_at = {name: self._removed_at.get(name, now) for name in removed}
        for name in (*removed, *timeline.affected_nodes(Cause.NOT_ADDED, since=0.0)):
            node = cluster.nodes.get(name)
            out_s = now - self._removed_at.get(name, math.inf)
            has_left = out_s >= cluster.settings.leaving_s
            if has_left or (node and node.members.removed):
                self._missed_vv[name] = self._on_disks(cluster.disks)
            its_vv = node.replica.applied.vv if node else self._on_disks([name])
            its_vv = joined(its_vv, self._promised(name))
            for view in dict.fromkeys(p.node.members.view for p in cluster.processes):
                is_out = view.removed(name) if view.knows(name) else bool(view)
                if is_out and not leq(its_vv, self._on_disks(view.members)):
                    if not view.knows(name):
                        timeline.destroy(Cause.RAN_ALONE)
                    elif has_left:
                        timeline.destroy(Cause.EXILE)
                    self._may_be_given_up |= out_s >= cluster.settings.lost_after_s
        if self._may_be_given_up and any(
            p.node.replica.cuts.known for p in cluster.processes
        ):
            timeline.destroy(Cause.EXILE)

    def _on_disks(self, names: Iterable[Name]) -> VersionVector:
        disks = self._cluster.disks
        states = [disks[name].state for name in names if name in disks]
        # Stop at the cuts: a vector also covers the writes that were given up as lost.
        return joined(*[below(one.vv, one.cuts) for one in states if one])


def vv_on(disk: SimulatedDisk) -> VersionVector:
    """Return the version vector of what is durable on a disk."""
    return {} if disk.state is None else disk.state.vv
