"""
Checks that a consumer which reads a list and then trims it loses no element (R49).

Each list has one consumer.  ``docs/reference/queues.md`` names the exceptions.  They
depend on where a read has run, and on what that replica had; no reply shows that.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass, field
from functools import partial

from twisted_kvs.core.causality import Dot, VersionVector, covers
from twisted_kvs.core.messages.results import Replied
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.write.batch import OpenBatch
from twisted_kvs.simulation.excuses.events import Event
from twisted_kvs.simulation.model.jobs import Act, QueueCall
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import Process

from .executions import commands_of
from .facts import Facts


@dataclass(slots=True)
class Consumed:
    """One list.  A *round* of its consumer is a read, and then a trim."""

    trims: list[Dot] = field(default_factory=list)
    earlier: tuple[Dot, ...] = ()
    """The trims before this round."""
    reads: list[tuple[Process, VersionVector]] = field(default_factory=list)
    """Each replica that has run this round's read, and the writes that it had."""
    has_moved: bool = False
    """Whether the consumer has changed its node in this round."""
    excused: list[tuple[float, Event]] = field(default_factory=list)
    """When a trim has run that may remove unread elements, and why it may."""

    def begin_round(self) -> None:
        self.earlier, self.reads, self.has_moved = tuple(self.trims), [], False


class TrimChecks:
    """Sees each read and trim of the consumers' lists, and judges at the end."""

    def __init__(self, facts: Facts, evicted: Container[str]) -> None:
        """:param evicted: the keys that any node has evicted so far."""
        self._timeline, self._verdicts = facts.timeline, facts.verdicts
        self._evicted = evicted
        self.lists: dict[str, Consumed] = {}

    def watch(self, process: Process) -> None:
        """Begin to see the reads of a new process."""
        lookups = process.node.reads._lookups
        vars(lookups)["query"] = partial(self._watched, process, lookups.query)

    def _watched(
        self,
        process: Process,
        query: Callable[[KeyRequest], Replied],
        request: KeyRequest,
    ) -> Replied:
        if one := self.lists.get(request.key):
            one.reads.append((process, dict(process.node.replica.durable.vv)))
        return query(request)

    def minted(self, process: Process, batch: OpenBatch) -> None:
        """Record the trims in a batch, and whether each has an excuse."""
        for accepted in batch.accepted if self.lists else ():
            for key in self.lists.keys() & {key for key, _, _ in accepted.values}:
                if any(words[0] == "LTRIM" for words, _ in commands_of(accepted, key)):
                    self._trimmed(process, key)

    def _trimmed(self, process: Process, key: str) -> None:
        one, replica, now = self.lists[key], process.node.replica, self._timeline.now
        merged = [dot for dot in one.earlier if covers(replica.applied.vv, dot)]
        for reader, had in one.reads:
            if one.has_moved and reader is not process:
                one.excused.append((now, Event.NODE_FAILURE))
            # A trim that the read has missed acts like that of a second consumer.
            if not all(covers(had, dot) for dot in merged):
                one.excused.append((now, Event.PARTITION))
        [version] = replica.antichains.applied(key)
        one.trims.append(version.dot)

    def check(self, calls: list[QueueCall]) -> None:
        """:param calls: all; the last ones read what is left of each list."""
        seen = {n for call in calls if call.act is Act.READ for n in call.jobs}
        for push in calls:
            if push.act is Act.PUSH and push.answered and push.key not in self._evicted:
                excused = self.lists[push.key].excused
                excuse = next((why for at, why in excused if at >= push.sent), None)
                lost = set(push.jobs) - seen
                if self._verdicts.judges("queues: read, then trim", excuse) and lost:
                    told = [str(call) for call in calls if call.key == push.key]
                    what = f"read, then trim: no read has shown {sorted(lost)}"
                    raise Violation("queues", "\n  ".join([what, *told]))
