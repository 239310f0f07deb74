"""
Failures of a primary that has answered writes before their commit (R55).

Meanwhile a *witness* at each node writes a new key, and reads those of all witnesses.
While its connection is open, it must find each key that it has seen before any disk had
it.  That ends when its node has settled the write, which is then like any other.

Rule: R55, early answers.
"""

from __future__ import annotations

from random import Random

from twisted_kvs.core.causality import covers
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.model.jobs import Act
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.workloads.queue_clients import (
    Script,
    ScriptedClients,
    call_of,
)
from twisted_kvs.simulation.world.cluster import Process

from .aimed import AimedFaults

_PAUSES_S = (0, 0, 0.003, 0.02, 0.1, 0.5)
"""Before each read of a witness."""


class EarlyFailures(ScriptedClients):
    """The witnesses, and the faults that strike while they are active."""

    def __init__(self, testbed: Testbed, clients: Clients, aimed: AimedFaults) -> None:
        super().__init__(testbed, clients)
        self._aimed, self._monitor = aimed, testbed.monitor

    @operation
    def fail_owing(self, how: str, milliseconds: int, draw: int) -> None:
        """A primary that owes a commit fails or leaves for some time."""
        rng, names = Random(draw), self._testbed.names
        keys = [f"w{next(self._jobs)}" for _ in names]
        for node, key in enumerate(keys):
            if process := self._testbed.main(names[node]):
                self.connect(node, self._witness(rng, process, key, keys))
        self._cluster.advance(rng.choice((0, 0.003, 0.006, 0.012)))
        promised = self._monitor.journal.promised
        self._cluster.advance(0.5, until=lambda: any(map(promised, names)))
        node = rng.choice([n for n, name in enumerate(names) if promised(name)] or [0])
        self._testbed.events["failed owing"] += bool(promised(names[node]))
        self._aimed.strike(how, node, milliseconds, draw)
        self._cluster.advance(milliseconds / 1000)
        self._aimed.recover(how, node)

    def _witness(
        self, rng: Random, process: Process, own: str, keys: list[str]
    ) -> Script:
        writing = f"SET {own} {own}" + rng.choice(("", " NX"))
        if (yield call_of(Act.PUSH, own, writing)) != "OK":
            return
        early = set() if self._copies(own) else {own}
        if rng.random() < 0.15:
            yield call_of(Act.READ, own, "READONLY")
        for pause_s in _PAUSES_S:
            yield pause_s
            if rng.random() < 0.05:
                yield from self._wait(process, own)
            asked = rng.choice((keys, [own], [rng.choice(keys)]))
            reading = f"{'M' * (len(asked) > 1)}GET {' '.join(asked)}"
            reply = yield call_of(Act.READ, own, reading)
            values = reply if isinstance(reply, list) else [reply]
            for key, value in zip(asked, values, strict=False):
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
            what = f"WAITAOF at {process.name} gives {reply} for {key}"
            self._demand(sum(reply) <= self._copies(key), what)

    def _copies(self, key: str) -> int:
        writes = self._monitor.oracle.by_key.get(key, ())
        return max(
            [self._monitor.promises.copies(one.dot) for one in writes], default=0
        )

    def _is_unsettled(self, process: Process, key: str) -> bool:
        past = process.ports.redis.shared.session.past
        settled = process.node.replica.durable.expand(past).vector
        return key not in self._monitor.evictions.last_at and not any(
            covers(settled, one.dot) for one in self._monitor.oracle.by_key.get(key, ())
        )

    def _demand(self, holds: bool, what: str) -> None:
        if self._testbed.verdicts.judges("journal: witnesses") and not holds:
            raise Violation("journal", what)
