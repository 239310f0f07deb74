"""
Excuses for late writes, which arrive after a concurrent delete was compacted (R9, R12).

The guarantees allow that for a write that only one node had when that node lost its
data, was rolled back, was removed for more than 30 s, or was stale.  And a wrong clock
may give a write an earlier timestamp than a delete that was made before it.

An excuse belongs to one write.  It ends for a key when that write is replaced.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from twisted_kvs.core.causality import Dot, Name, VersionVector, actor_name, meet
from twisted_kvs.simulation.model.oracle import Oracle, Write, covered, joined
from twisted_kvs.simulation.world.cluster import SimulatedCluster

from .events import Cause, Event, Timeline
from .promises import PARTITIONED, SETTLED_S


class LateWrites:
    """Tracks the writes of a simulated cluster that compaction need not wait for."""

    def __init__(
        self, cluster: SimulatedCluster, oracle: Oracle, timeline: Timeline
    ) -> None:
        self._cluster, self._oracle, self._timeline = cluster, oracle, timeline
        self._late: dict[Dot, Event] = {}
        self.outside: dict[Dot, Event] = {}
        """Writes that were at some time on no member of the cluster, each with the
        reason."""
        self._removed_at: dict[Name, float] = {}
        """For each node that is removed from the view, the time of its removal."""
        self._minted_at: dict[Dot, float] = {}
        self._last_join: tuple[list[VersionVector], VersionVector] = [], {}
        """A cache of the last version vectors of disks that were joined, and their join
        (pointwise maximum).  Few simulation steps change them."""

    def excuse(self, dot: Dot) -> Event | None:
        """
        Return the event that excuses compaction for not waiting for a write, or None.
        """
        if dot in self._oracle.given_up:
            return Event.LOST_WRITE
        return self._late.get(dot)

    def excuse_of_key(self, key: str, known: VersionVector) -> Event | None:
        """
        Return the kind of fault that excuses compaction for changing which version of a
        key reads show; None if there is none.

        :param known: the version vector of the replica that shows the key.
        """
        live = self._oracle.live
        writes = (*live(key, known), *live(key, known, seals=False))
        return next(filter(None, (self.excuse(write.dot) for write in writes)), None)

    def lost(self, dots: Iterable[Dot]) -> None:
        """
        Record writes whose only copies were on lost disks.  Compaction need not wait
        for them, although a restored backup may bring them back.
        """
        for dot in dots:
            self._late.setdefault(dot, Event.LOST_WRITE)
            self.outside.setdefault(dot, Event.LOST_WRITE)

    def minted(self, write: Write, *, is_copy: bool) -> None:
        """
        Record a new write.  Excuse compaction for not waiting for it if its timestamp
        is below that of an earlier delete of its key: by a wrong clock, or because it
        changes the TTL at a node whose restored disk lacks the delete.

        :param is_copy: whether the write repeats, under a new dot, one that the cluster
            had given up as lost (R28).
        """
        self._minted_at[write.dot] = self._cluster.clock.seconds()
        if is_copy:
            self._late[write.dot] = Event.LOST_WRITE
        for other in self._oracle.by_key[write.key]:
            if other.value is None and other.ts > write.ts >= 0:
                wrong = self._wrong_clock(write) or self._wrong_clock(other)
                if wrong and not covered(other, write.past):
                    self._late.setdefault(write.dot, Event.CLOCK_ERROR)
                elif self._renews_from_old_disk(write, other):
                    self._late.setdefault(write.dot, Event.STALE_NODE)

    def _renews_from_old_disk(self, write: Write, delete: Write) -> bool:
        """
        Return whether ``write`` changes the TTL of a deleted value at a node that
        cannot know ``delete``: the node was restored from an old disk after the delete,
        and a partition may have kept it from catching up.
        """
        timeline = self._timeline
        restored_at = timeline.last_at(Cause.OLD_DISK, actor_name(write.actor))
        since = max(restored_at, timeline.now - SETTLED_S)
        return (
            write.dot in self._oracle.renewals
            and not covered(delete, write.past)
            and restored_at >= self._minted_at[delete.dot]
            and timeline.find(PARTITIONED, since=since) is not None
        )

    def _wrong_clock(self, write: Write) -> bool:
        name = actor_name(write.actor)
        return self._timeline.has_happened(Cause.WRONG_CLOCK, name)

    def look(self) -> None:
        """
        Record the writes that exist only on nodes which are removed, are not added yet,
        or run twice under one name.
        """
        cluster, timeline = self._cluster, self._timeline
        now = cluster.clock.seconds()
        removed = timeline.touched(Cause.REMOVED, since=now)
        self._removed_at = {name: self._removed_at.get(name, now) for name in removed}
        new = timeline.touched(Cause.NOT_ADDED, since=0.0)
        if not (removed or new or cluster.twins):
            return
        held = [(p.name, p.node.replica.applied.vv) for p in cluster.processes]
        # Such a node may be down, with its writes on its disk.
        down = [
            name
            for name in (*removed, *new, *cluster.twins)
            if name not in cluster.nodes
        ]
        held += [(name, self._had([name])) for name in down]
        # A removed node that starts empty and without a view is a store of its own.
        alone = timeline.touched(Cause.NOT_ADDED, since=now)
        for name, vv in held:
            if name in cluster.twins:
                self._note(vv, self._reported_beside(name), Event.STALE_NODE, late=True)
            if name not in removed and name not in new:
                continue
            views = dict.fromkeys(p.node.members.view for p in cluster.processes)
            for view in views:
                if view.removed(name) and name not in alone:
                    out_s = now - self._removed_at.get(name, now)
                    late = out_s >= cluster.settings.leaving_s
                    self._note(vv, self._had(view.members), Event.LOST_WRITE, late=late)
                elif view and name not in view.members:
                    self._note(vv, self._had(view.members), Event.STALE_NODE, late=True)

    def _reported_beside(self, name: Name) -> VersionVector:
        """
        Return the version vector of the writes that some running node other than
        ``name`` has on disk, and so is sure to report to its peers in gossip.

        If a node runs twice, either process may report, so both must have the write.  A
        node that was removed too long ago for compaction to wait does not count.
        """
        awaited_since = self._timeline.now - self._cluster.settings.leaving_s
        sure: dict[Name, VersionVector] = {}
        for process in self._cluster.processes:
            other = process.name
            if other != name and self._removed_at.get(other, math.inf) > awaited_since:
                vv = process.node.replica.durable.vv
                sure[other] = meet(sure[other], vv) if other in sure else vv
        return joined(*sure.values())

    def _had(self, names: Iterable[Name]) -> VersionVector:
        """Return the joined version vector of the disks of the named nodes."""
        disks = self._cluster.disks
        states = (disks[name]._state for name in names if name in disks)
        vectors: list[VersionVector] = [s.vv for s in states if s is not None]
        if vectors != self._last_join[0]:
            self._last_join = vectors, joined(*vectors)
        return self._last_join[1]

    def _note(
        self, vv: VersionVector, had: VersionVector, event: Event, *, late: bool
    ) -> None:
        """
        Record the writes that a node has (version vector ``vv``) and the cluster's
        members lack (``had``), with the kind of fault ``event`` as the reason.  With
        ``late``, also excuse compaction for not waiting for them.
        """
        for actor, counter in vv.items():
            for number in range(had.get(actor, 0) + 1, counter + 1):
                self.outside.setdefault((actor, number), event)
                if late:
                    self._late.setdefault((actor, number), event)
