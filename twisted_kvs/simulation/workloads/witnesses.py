"""
Redis clients that depend on writes which were answered before their commit.

The operation ``witness`` starts a client at each node, which writes a new key and reads
the keys of all these clients.  A client may see a key before any disk has it.  It must
then keep finding the key while its connection is open and the write is unsettled, that
is, perhaps not durable yet.

Rule: R55, early answers.
"""

from __future__ import annotations

from random import Random

from twisted_kvs.core.causality import covers
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.model.jobs import Act
from twisted_kvs.simulation.testbed import operation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import Process

from .queue_clients import Script, ScriptedClients, call_of

_PAUSES_S = (0, 0, 0.003, 0.02, 0.1, 0.5)
"""The pause before each read."""


class Witnesses(ScriptedClients):
    """These clients, and the checks of what they read."""

    @operation
    def witness(self, draw: int) -> None:
        """A client begins at each node, and stays for the next operations."""
        rng, names = Random(draw), self._testbed.names
        keys = [f"w{next(self._jobs)}" for _ in names]
        for node, key in enumerate(keys):
            if process := self._testbed.process_of(names[node]):
                self.connect(node, self._witness(rng, process, key, keys))
        self._cluster.advance(rng.choice((0, 0.003, 0.006, 0.012)))

    def _witness(
        self, rng: Random, process: Process, own: str, keys: list[str]
    ) -> Script:
        write = f"SET {own} {own}" + rng.choice(("", " NX"))
        if (yield call_of(Act.PUSH, own, write)) != "OK":
            return
        early = set() if self._copies(own) else {own}
        if rng.random() < 0.15:
            yield call_of(Act.READ, own, "READONLY")
        for pause_s in _PAUSES_S:
            yield pause_s
            if rng.random() < 0.05:
                yield from self._wait(process, own)
            read_keys = rng.choice((keys, [own], [rng.choice(keys)]))
            read = f"{'M' * (len(read_keys) > 1)}GET {' '.join(read_keys)}"
            reply = yield call_of(Act.READ, own, read)
            values = reply if isinstance(reply, list) else [reply]
            for key, value in zip(read_keys, values, strict=False):
                if key in early and self._is_unsettled(process, key):
                    self._demand(value is not None, f"{process.name} forgets {key}")
                if isinstance(value, bytes) and not self._copies(key):
                    early.add(key)

    def _wait(self, process: Process, key: str) -> Script:
        reply = yield call_of(Act.READ, key, "WAITAOF 1 1 300")
        causes = Cause.LOST_DISK, Cause.VIEW_CHANGE
        since = self._testbed.timeline.now - 1
        if isinstance(reply, list) and not self._testbed.timeline.find(
            causes, since=since
        ):
            problem = f"WAITAOF at {process.name} gives {reply} for {key}"
            self._demand(sum(reply) <= self._copies(key), problem)

    def _copies(self, key: str) -> int:
        writes = self._monitor.oracle.by_key.get(key, ())
        return max(
            [self._monitor.promises.copies(one.dot) for one in writes], default=0
        )

    def _is_unsettled(self, process: Process, key: str) -> bool:
        past = process.ports.redis.shared.session.past.payload
        settled = process.node.replica.durable.expand(past).vector
        return key not in self._monitor.facts.removed_at and not any(
            covers(settled, one.dot) for one in self._monitor.oracle.by_key.get(key, ())
        )

    def _demand(self, holds: bool, problem: str) -> None:
        if self._testbed.verdicts.judges("early answers: witnesses") and not holds:
            raise Violation("early answers", problem)
