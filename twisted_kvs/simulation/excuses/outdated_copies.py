"""
Which copies of CRDTs may be outdated, by the event "stale node" of the guarantees.

A node is *astray* while the others may drop history without it.  Its copy of a value
is outdated if it lacks a write that was made by then, and that has become stable or
that the node has had before.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence

from twisted_kvs.core.causality import Name
from twisted_kvs.core.values import EMPTIED
from twisted_kvs.simulation.model.crdt_spec import Effect, ModelVersion, is_plain
from twisted_kvs.simulation.world.cluster import Process, SimulatedCluster
from twisted_kvs.simulation.world.disk import SimulatedDisk


class OutdatedCopies:
    """Follows the nodes that are astray, and what they have."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._disks: set[SimulatedDisk] = set()
        self.started_at: dict[Process, float] = {}
        self._began_alone: set[Name] = set()
        self._removed_at: dict[Name, float] = {}
        """Since when the view of any process says that a node is removed."""
        self.last_removed: dict[Name, float] = {}
        """The last moment at which one said so."""
        self._told: set[Name] = set()
        """Those of them that have learned it."""
        self._astray_at: dict[Name, float] = {}
        """The last moment at which a node was astray."""
        self._left_at: dict[Name, float] = {}
        """The last one at which it had been removed for 30 s."""
        self._kept_until: dict[Name, float] = {}
        """When the others could first drop any history that a node needs."""
        self.revivable: dict[Effect, float] = {}
        """What an outdated copy contains, although it was removed; and from when on
        the history of that removal may be dropped."""

    def started(self, process: Process) -> None:
        """Note whether a process runs from an old disk, or as a store of its own."""
        if process.disk not in self._disks and process.disk.serial:
            self._stray(process.name)
        self._disks.add(process.disk)
        self.started_at[process] = self._cluster.clock.seconds()
        if not process.node.members.view:
            self._began_alone.add(process.name)

    def look(self) -> None:
        """Note which nodes are astray in this step."""
        cluster = self._cluster
        views = {process.node.members.view for process in cluster.processes}
        for name in cluster.twins:
            self._stray(name)
        for name in self._began_alone:
            if any(name not in view.members for view in views):
                self._stray(name)
        removed = {n for view in views for n in view.entries if view.removed(n)}
        if removed or self._removed_at:
            self._follow(removed)

    def _follow(self, removed: set[Name]) -> None:
        cluster, now = self._cluster, self._cluster.clock.seconds()
        self._removed_at = {name: self._removed_at.get(name, now) for name in removed}
        self.last_removed.update(dict.fromkeys(removed, now))
        self._told &= removed
        self._told |= {p.name for p in cluster.processes if p.node.members.removed}
        for name, since in self._removed_at.items():
            if name in self._told or now - since >= cluster.settings.removed_dial_s:
                self._stray(name, kept_until=now)
            if now - since >= cluster.settings.leaving_s:
                self._left_at[name] = now

    def _stray(self, name: Name, *, kept_until: float = 0.0) -> None:
        self._astray_at[name] = self._cluster.clock.seconds()
        self._kept_until[name] = min(kept_until, self._kept_until.get(name, math.inf))

    def has_strayed(self, name: Name, *, since: float = 0.0) -> bool:
        """Return whether the others may have folded the writers of a node too early."""
        return self._astray_at.get(name, -1.0) >= since

    def concerns(self, name: Name) -> bool:
        """Return whether any copy at a node may be outdated."""
        return name in self._astray_at or name in self._left_at

    def note(
        self, name: Name, held: Sequence[ModelVersion], missed: Collection[ModelVersion]
    ) -> None:
        """
        Note the copy of a value at a node.

        :param held: the versions that the node covers.
        :param missed: those that it does not, and that are stable or were here before.
        """
        copy = {effect for entry in held for effect in entry.live}
        # For a removed node the others keep neither of these.
        deleted = any(is_plain(e.write) and e.write.value is None for e in missed)
        latest_us = max(self._cluster.latest_us.values())
        # A seal is unsure of what it has replaced because that had expired.
        expired = any(
            e.unsure if e.write.ts < 0 else EMPTIED < e.write.expires <= latest_us
            for e in missed
        )
        for other in missed:
            if other.made_at <= self._astray_at.get(name, -1.0):
                self._revive(copy & other.removed, self._kept_until[name])
            has_left = other.made_at <= self._left_at.get(name, -1.0)
            if has_left and (expired or (deleted and is_plain(other.write))):
                self._revive(copy & other.removed, 0.0)

    def _revive(self, effects: set[Effect], since: float) -> None:
        for effect in effects:
            self.revivable[effect] = min(since, self.revivable.get(effect, since))
