"""
Excuses for outdated copies of CRDTs: the event "stale node" of the guarantees.

A node is *astray* while the others may drop CRDT history without waiting for it: it
runs from an old disk, runs twice, is not added yet, or was removed.  Its copy of a CRDT
is outdated if it lacks a write that was made by then, and that has become stable
(confirmed by all members) or that the node has had before.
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
    """
    Tracks the nodes whose copies of CRDTs may be outdated, and so may bring removed
    elements back.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._disks: set[SimulatedDisk] = set()
        self.started_at: dict[Process, float] = {}
        self._began_alone: set[Name] = set()
        self._removed_at: dict[Name, float] = {}
        """For each removed node, since when any process has seen it as removed."""
        self.last_removed: dict[Name, float] = {}
        """For each node, the last time at which any process's view had it as removed
        from the cluster."""
        self._told: set[Name] = set()
        """The removed nodes that have learned of their own removal."""
        self._astray_at: dict[Name, float] = {}
        """For each node, the last time at which the other nodes could drop CRDT history
        without waiting for it."""
        self._left_at: dict[Name, float] = {}
        """For each node, the last time at which it had been out of the cluster for so
        long that compaction no longer waits for its writes (``leaving_s``, by default
        30 s)."""
        self._kept_until: dict[Name, float] = {}
        """For each node that the other nodes have not waited for, the earliest time at
        which they could drop CRDT history that it still needs."""
        self.revivable: dict[Effect, float] = {}
        """The removed additions and increments of CRDTs that may come back, because a
        node's outdated copy still contains them.  Each has the time from which the
        other nodes may forget its removal."""

    def started(self, process: Process) -> None:
        """
        Record a process start, and whether it uses an old disk or belongs to no
        cluster.
        """
        if process.disk not in self._disks and process.disk.serial:
            self._stray(process.name)
        self._disks.add(process.disk)
        self.started_at[process] = self._cluster.clock.seconds()
        if not process.node.members.view:
            self._began_alone.add(process.name)

    def look(self) -> None:
        """
        Record the nodes that the others need not wait for now when they drop CRDT
        history.
        """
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
        """
        Return whether the others may have dropped CRDT history without waiting for a
        node, at or after the time ``since``.
        """
        return self._astray_at.get(name, -1.0) >= since

    def concerns(self, name: Name) -> bool:
        """Return whether any copy of a CRDT at the named node may be outdated."""
        return name in self._astray_at or name in self._left_at

    def note(
        self, name: Name, held: Sequence[ModelVersion], missed: Collection[ModelVersion]
    ) -> None:
        """
        Record which removed elements a node's outdated copy of one CRDT may bring back.

        :param held: the versions of the key that the node's version vector covers.
        :param missed: the versions that the node lacks, although they are stable
            (confirmed by all members) or it had them before.
        """
        copy = {effect for entry in held for effect in entry.live}
        # Others keep neither a plain delete nor an expiry for a removed node.
        deleted = any(is_plain(e.write) and e.write.value is None for e in missed)
        latest_us = max(self._cluster.latest_us.values())
        # The ``unsure`` effects of a seal are those that it replaced as expired.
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
