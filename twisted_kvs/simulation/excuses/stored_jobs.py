"""
Tracks which elements of job queues a fault has touched, so that the checker excuses the
loss or duplication of only those.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from twisted_kvs.commands.table import RESTORE
from twisted_kvs.core.causality import Dot, Name, covers
from twisted_kvs.core.rows import RECEIPTS
from twisted_kvs.core.versions import Antichain
from twisted_kvs.requests.write.batch import OpenBatch
from twisted_kvs.simulation.model.jobs import jobs_in
from twisted_kvs.simulation.world.cluster import Process, SimulatedCluster
from twisted_kvs.simulation.world.disk import SimulatedDisk


class StoredJobs:
    """
    Records which elements of job queues were on lost disks or on restored copies of
    disks, and which were put back into their list after a pop.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._disks: set[SimulatedDisk] = set()
        self.lost: set[int] = set()
        """The elements of job queues that were on a disk that is gone, and on no other
        disk; their loss is excused."""
        self.lost_pops: set[int] = set()
        """The elements of job queues whose pop, its confirmation or its undoing was
        on a disk that is gone, and on no other disk; they may be handed out twice."""
        self._pops: dict[Dot, list[int]] = {}
        """For each batch of writes, by one of its dots: the elements of job queues that
        it pops, puts back or names in a reply, or whose pop it confirms."""
        self.copied: set[int] = set()
        """The elements of job queues that were on a backup or clone of a disk from
        which a process was started; they may be handed out twice."""
        self.pushed: Counter[int] = Counter()
        """For each element of a job queue, how often nodes have executed its push."""
        self.put_back: dict[int, list[float]] = {}
        """For each element of a job queue, the times at which a node put it back into
        its list because the reply to its pop was not confirmed as delivered (R43)."""
        self.primaries: dict[int, list[Name]] = {}
        """For each element of a job queue, the nodes that have popped it or put it
        back, in that order of events."""

    def look(self) -> None:
        """
        Record the elements of job queues on the disks that have appeared or were lost;
        call this after every simulation step.
        """
        cluster = self._cluster
        disks = {*cluster.disks.values(), *[p.disk for p in cluster.twins.values()]}
        if gone := self._disks - disks:
            kept = disks & self._disks
            self.lost |= _jobs_on(gone) - _jobs_on(kept)
            for dot in self._pops_on(gone) - self._pops_on(kept):
                self.lost_pops.update(self._pops[dot])
        if new := disks - self._disks:
            self.copied |= _jobs_on(new)
        self._disks = disks

    def _pops_on(self, disks: set[SimulatedDisk]) -> set[Dot]:
        """Return a dot for each recorded batch of writes that these disks have."""
        vectors = [state.vv for one in disks if (state := one.content.state)]
        return {dot for dot in self._pops if any(covers(one, dot) for one in vectors)}

    def minted(
        self, process: Process, batch: OpenBatch, before: Mapping[str, Antichain]
    ) -> None:
        """
        Record the elements of job queues that a node's batch of writes pushes, pops and
        puts back.  ``before`` has the versions of its keys before the batch.
        """
        moved = jobs_in([value for key, value, _ in batch.values if key[0] == RECEIPTS])
        moved = [*{*moved, *jobs_in([one.replies for one in batch.accepted])}]
        steps = [s for one in batch.accepted for s in one.request.options.steps]
        for name, words, _ in [command for one in steps for command in one.commands]:
            if name in (b"lpush", b"rpush", b"zadd"):
                self.pushed.update(jobs_in(words))
            elif name.decode() == RESTORE.name:
                receipt = [one.value for one in before.get(words[0].decode(), ())]
                for number in jobs_in(receipt):
                    times = self.put_back.setdefault(number, [])
                    times.append(self._cluster.clock.seconds())
                    moved.append(number)
        for number in moved:
            self.primaries.setdefault(number, []).append(process.name)
        receipts = [one.value for k in before if k[0] == RECEIPTS for one in before[k]]
        # A disk has all of a batch or none of it, so one write stands for the batch.
        key = batch.values[0][0]
        written = {one.dot for one in process.node.replica.antichains.applied(key)}
        for dot in written - {one.dot for one in before[key]}:
            self._pops[dot] = [*moved, *jobs_in(receipts)]


def _jobs_on(disks: set[SimulatedDisk]) -> set[int]:
    """
    Return the elements of job queues that are stored on these disks.  Those in a
    transfer from a peer (a delta) that has arrived only in part do not count (R7).
    """
    values = [
        row.version.value
        for content in [one.content for one in disks]
        for row in content.rows
        if row.stage not in content.tally.filling
    ]
    return {*jobs_in(values)}
