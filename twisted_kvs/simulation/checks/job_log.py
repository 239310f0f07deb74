"""
Records the pushes and pops that nodes have executed, since replies do not show all.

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

from .early_answers import EarlyAnswerChecks


class JobLog:
    """The executed pushes, pops and undone pops, by the number of each job."""

    def __init__(self, early_answers: EarlyAnswerChecks) -> None:
        self.early_answers = early_answers
        self._vectors: dict[int, list[VersionVector]] = {}
        """For each job: the node's version vector at each push, pop or removal."""
        self.pushed: Counter[int] = Counter()
        self.unrecorded: set[int] = set()
        """The jobs whose second copy no merge can find: those of a sorted set."""
        self.put_back: dict[int, list[float]] = {}
        """When each job's pop was undone."""
        self.primaries: dict[int, list[Name]] = {}
        """The nodes that have popped each job or put it back, in order."""
        self.stream_writes: dict[str, list[tuple[float, Name]]] = {}
        """When and where each stream was written."""

    def record_batch(
        self,
        process: Process,
        batch: OpenBatch,
        before: Mapping[str, Antichain],
        now: float,
    ) -> None:
        """
        Record the pushes and pops in a batch that a node has just written.

        :param before: the siblings that the keys of the batch had before it.
        """
        # The jobs that the batch pops or puts back.
        taken = jobs_in([value for key, value, _ in batch.values if key[0] == RECEIPTS])
        taken = [*{*taken, *jobs_in([one.replies for one in batch.accepted])}]
        steps = [step for one in batch.accepted for step in one.request.options.steps]
        in_commands = jobs_in([words for s in steps for _, words, _ in s.commands])
        for name, words, _ in [command for step in steps for command in step.commands]:
            if name in (b"lpush", b"rpush", b"zadd"):
                self.pushed.update(jobs_in(words))
                if name == b"zadd":
                    self.unrecorded.update(jobs_in(words))
            elif name.decode() == RESTORE.name:
                receipt = [v.value for v in before.get(words[0].decode(), ())]
                for number in jobs_in(receipt):
                    self.put_back.setdefault(number, []).append(now)
                    taken.append(number)
        for key, _, _ in batch.values:
            if key.startswith(STREAM):
                self.stream_writes.setdefault(key, []).append((now, process.name))
        for number in taken:
            self.primaries.setdefault(number, []).append(process.name)
        for number in *in_commands, *taken:
            self._vectors.setdefault(number, []).append(process.node.replica.applied.vv)

    def why_lost(self, number: int) -> Cause | None:
        """
        Return ``LOST_LOG`` if a write of a job was answered before its commit and
        then lost; else None.
        """
        is_lost = any(map(self.early_answers.has_lost, self._vectors.get(number, ())))
        return Cause.LOST_LOG if is_lost else None
