"""Narrows the excuses for job queues to the elements that a fault has touched."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from twisted_kvs.commands.table import RESTORE
from twisted_kvs.core.causality import Name
from twisted_kvs.core.rows import RECEIPTS
from twisted_kvs.core.versions import Antichain
from twisted_kvs.requests.write.batch import OpenBatch
from twisted_kvs.simulation.model.jobs import jobs_in
from twisted_kvs.simulation.world.cluster import Process, SimulatedCluster
from twisted_kvs.simulation.world.disk import SimulatedDisk


class StoredJobs:
    """Records which elements were on lost and on old disks, and which were put back."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._disks: set[SimulatedDisk] = set()
        self.lost: set[int] = set()
        """The elements that were on a disk that is gone, and on no other one."""
        self.copied: set[int] = set()
        """The elements on the copies of disks from which processes were started."""
        self.pushed: Counter[int] = Counter()
        """How often the push of each element was executed."""
        self.put_back: dict[int, list[float]] = {}
        """When a pop of each element was undone (R43)."""
        self.primaries: dict[int, list[Name]] = {}
        """The node that has run each pop of an element, or undone it, in order."""

    def look(self) -> None:
        """Notice the disks that have come or gone; call this after every step."""
        cluster = self._cluster
        disks = {*cluster.disks.values(), *[p.disk for p in cluster.twins.values()]}
        if gone := self._disks - disks:
            self.lost |= _jobs_on(gone) - _jobs_on(disks & self._disks)
        if new := disks - self._disks:
            self.copied |= _jobs_on(new)
        self._disks = disks

    def minted(
        self, process: Process, batch: OpenBatch, before: Mapping[str, Antichain]
    ) -> None:
        """Note what a batch pushes, pops and puts back; ``before``: old versions."""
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


def _jobs_on(disks: set[SimulatedDisk]) -> set[int]:
    """Return the stored elements; a partly received delta is no copy of them (R7)."""
    values = [
        row.version.value
        for content in [one.content for one in disks]
        for row in content.rows
        if row.stage not in content.tally.filling
    ]
    return {*jobs_in(values)}
