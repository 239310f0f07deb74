"""
Gives the checkers the state that a batch of writes has read.

That is usually the state of the batch's node.  A long step (a slow command or
transaction, which runs across several reactor turns) has read an older snapshot.
"""

from __future__ import annotations

from collections.abc import Mapping

from twisted_kvs.core.causality import VersionVector
from twisted_kvs.core.versions import Antichain, Outlines, Version, insert
from twisted_kvs.requests.accepted import Accepted
from twisted_kvs.requests.write.batch import OpenBatch
from twisted_kvs.simulation.model.oracle import joined
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.values import applied_values, whole


class AppliedBatch:
    """One batch, in the turn in which its node has applied it."""

    def __init__(
        self, process: Process, batch: OpenBatch, before: Mapping[str, Outlines]
    ) -> None:
        """:param before: the siblings that the batch has found at its keys."""
        self.process, self.batch, node = process, batch, process.node
        self.before = {key: whole(node, found) for key, found in before.items()}
        replica = process.node.replica
        self._read = applied_values(node)
        self.vv: VersionVector = replica.applied.vv
        """The version vector of the writes that the batch has seen or made."""
        self.had_all = replica.has_all()
        clock = process.node.runtime.wall_clock
        self.wall_us, self.ts = clock.now_us(), clock.own_us()
        """``wall_us`` is the time that the commands saw; ``ts`` is the timestamp of
        their versions."""
        self.long_versions: dict[str, Version] = {}
        """If the batch is a long step: the version that it has written, by key."""
        if (long := batch.long_batch) is not None:
            actor, last = long.last
            for key in before:
                [self.long_versions[key]] = [
                    v for v in self._read(key) if v.actor == actor
                ]
            self._read = lambda key: whole(node, long.snapshot.siblings(key))
            self.had_all = long.snapshot.had_all
            self.vv = joined(long.snapshot.frontier.vv, {actor: last})
            self.wall_us, self.ts = batch.wall_us, long.ts

    def keys_of(self, accepted: Accepted) -> list[str]:
        """Return the keys that one request of the batch has written."""
        return [*[key for key, _, _ in accepted.values], *self.batch.unread]

    def siblings_before(self, key: str) -> Antichain:
        """Return the siblings of any key before the batch."""
        return self.before[key] if key in self.before else self._read(key)

    def siblings_after(self, key: str) -> Antichain:
        """Return the siblings of a written key, without later concurrent writes."""
        return (
            insert(self.before[key], self.long_versions[key])
            if self.long_versions
            else self._read(key)
        )
