"""
What nodes have done with the jobs of queues, which the replies do not show.

Rule: R43, pops.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from twisted_kvs.commands.table import RESTORE
from twisted_kvs.core.causality import Name, VersionVector
from twisted_kvs.core.keys.rows import RECEIPTS
from twisted_kvs.core.versions import Antichain
from twisted_kvs.requests.write.batch import OpenBatch
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.model.jobs import STREAM, jobs_in
from twisted_kvs.simulation.world.cluster import Process

from .journal import JournalChecks


class JobLog:
    """The executed pushes, pops and undone pops, by the number of each job."""

    def __init__(self, journal: JournalChecks) -> None:
        self.journal = journal
        self._states: dict[int, list[VersionVector]] = {}
        """What each node had when it pushed, popped or removed the job."""
        self.pushed: Counter[int] = Counter()
        self.put_back: dict[int, list[float]] = {}
        """When each job's pop was undone (R43)."""
        self.primaries: dict[int, list[Name]] = {}
        """The nodes that have popped each job or put it back, in order."""
        self.stream_writes: dict[str, list[tuple[float, Name]]] = {}
        """When and where each stream was written."""

    def minted(
        self,
        process: Process,
        batch: OpenBatch,
        before: Mapping[str, Antichain],
        now: float,
    ) -> None:
        """:param before: the siblings that the keys of the batch had before it."""
        moved = jobs_in([value for key, value, _ in batch.values if key[0] == RECEIPTS])
        moved = [*{*moved, *jobs_in([one.replies for one in batch.accepted])}]
        steps = [s for one in batch.accepted for s in one.request.options.steps]
        named = jobs_in([words for one in steps for _, words, _ in one.commands])
        for name, words, _ in [command for one in steps for command in one.commands]:
            if name in (b"lpush", b"rpush", b"zadd"):
                self.pushed.update(jobs_in(words))
            elif name.decode() == RESTORE.name:
                receipt = [one.value for one in before.get(words[0].decode(), ())]
                for number in jobs_in(receipt):
                    self.put_back.setdefault(number, []).append(now)
                    moved.append(number)
        for key, _, _ in batch.values:
            if key.startswith(STREAM):
                self.stream_writes.setdefault(key, []).append((now, process.name))
        for number in moved:
            self.primaries.setdefault(number, []).append(process.name)
        for number in *named, *moved:
            self._states.setdefault(number, []).append(process.node.replica.applied.vv)

    def loss(self, number: int) -> Cause | None:
        """Return an excuse if a write of a job was answered early, and is lost."""
        is_lost = any(map(self.journal.has_lost, self._states.get(number, ())))
        return Cause.LOST_JOURNAL if is_lost else None
