"""
Slows down bulk deletes and compaction, so that the other replicas can follow.

Say that all disks are nearly full, and a client deletes many keys to make room.  A
replica that receives the deletes in small pushes frees space with each of them.  One
that falls too far behind must pull them as one large delta, which takes space before it
frees any, and so may not fit.  So deletes, evictions and compaction wait for such a
replica (``outruns_full_disk``).

Compaction writes seals, the final tombstones of deleted keys, in large numbers.  It
also waits for a healthy replica that would otherwise store them twice, from the pushes
and from a delta (``outruns_pushes``).

Rule: R6, knowledge, applied and durable.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime

LAG_MAX, STALLED_S = 2000, 10.0
"""Deletes wait for a replica with a full disk if it lacks more than ``LAG_MAX`` writes.
They stop waiting if it stores no write for ``STALLED_S``."""


@define(eq=False, repr=False, slots=False)
class Backpressure:
    """Says whether this node writes faster than the other replicas can follow."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica

    def __attrs_post_init__(self) -> None:
        self._progress: dict[Name, tuple[int, float]] = {}
        """For each replica with a full disk: how many writes it has, and since when.
        The number is -1 while the replica lacks too few writes to be waited for."""

    def outruns_full_disk(self) -> bool:
        """
        Whether bulk deletes and seals must wait for a replica whose disk is full.

        If they went on, the replica would have to pull them as one delta, which takes
        disk space before it frees any.
        """
        now, must_wait, before = self._runtime.now(), False, self._progress
        self._progress = progress = {}
        for name in self._members.peers:
            state = self._replica_set.of(name)
            # Count a replica that was full and has left the failover order: it does so
            # for a second after a commit has failed.
            is_full = state.is_low_on_space or (name in before and not state.has_place)
            if not (is_full and name in self._members.alive()):
                continue
            count = sum(state.vv.values())
            if sum(self._replica.applied_vv.values()) - count <= LAG_MAX:
                progress[name] = -1, now
            else:
                old_count, since = before.get(name, (-1, now))
                progress[name] = count, since if old_count == count else now
                must_wait |= now - progress[name][1] < STALLED_S
        return must_wait

    def lacked_writes(self) -> dict[Name, int]:
        """Return how many of this node's writes each other replica may lack."""
        own = self._replica.writers.first
        return {
            name: own.counter - self._replica_set.of(name).vv.get(own.actor, 0)
            for name in self._members.replicas()
            if name != self._members.me
        }

    def outruns_pushes(self) -> bool:
        """
        Whether a near replica will soon lack more of this node's writes than fit into
        one part of a delta.

        Gossip would then send a multi-part delta with the writes that are being pushed,
        and the replica would store them twice.  A replica that lacks more than a whole
        queue of pushes does not count: it pulls anyway.
        """
        members, settings = self._members, self._runtime.settings
        return any(
            settings.delta_part_versions_max // 2
            < lag
            <= settings.push_queue_versions_max
            for name, lag in self.lacked_writes().items()
            if not (members.skipped(name) or members.sites.is_distant(name))
        )
