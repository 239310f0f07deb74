"""
Producers and consumers of streams with a consumer group.

They pause between their commands, so later operations and faults fall in between.
``checks/consumer_groups.py`` judges the record of their calls.

Rule: R50, consumer groups.
"""

from __future__ import annotations

from random import Random

from twisted_kvs.simulation.model.jobs import STREAM, Act, QueueCall, ids_in
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import Violation

from .clients import Clients
from .queue_clients import SIZES, Script, ScriptedClients, call_of

PAUSES_S = (0, 0, 0.02, 0.15, 0.6, 1.5)
NODES_MAX = 3
"""The most nodes with clients of one stream; more would make histories too slow."""


def _create(key: str) -> QueueCall:
    return call_of(Act.CREATE, key, f"XGROUP CREATE {key} g 0 MKSTREAM")


def _read(key: str, options: str) -> QueueCall:
    return call_of(Act.POP, key, f"XREADGROUP GROUP g {options} STREAMS {key} >")


def _remove(key: str, *, deletes: bool) -> QueueCall:
    command = f"DEL {key}" if deletes else f"XGROUP DESTROY {key} g"
    return call_of(Act.CLEAR, key, command)


class StreamClients(ScriptedClients):
    """The operations that start these clients; each has a stream of its own."""

    def __init__(self, testbed: Testbed, clients: Clients) -> None:
        super().__init__(testbed, clients)
        self.deletes: dict[str, bool] = {}
        """Whether each stream is deleted in the end; otherwise only its consumer group
        is."""

    @operation
    def work_stream(self, node: int, draw: int) -> None:
        """Producers and consumers begin at several nodes; some streams are removed."""
        rng = Random(draw)
        key = self.new_stream(rng)
        self.begin(key, node, rng)
        if rng.random() < 0.15:
            self.connect(rng.randrange(60), self._disturb(Random(draw), key))
        self._cluster.advance(0.05 + self._cluster.network.round_trip_s)

    def new_stream(self, rng: Random) -> str:
        """Return a new key."""
        key = f"{STREAM}{len(self.deletes)}"
        self.deletes[key] = rng.random() < 0.5
        return key

    def begin(self, key: str, node: int, rng: Random) -> None:
        """Connect a producer and a consumer at some nodes, from ``node`` on."""
        for at in range(node, node + min(len(self._testbed.names), NODES_MAX)):
            self.connect(at, self.produce(Random(rng.random()), key))
            self.connect(at, self._consume(Random(rng.random()), key, f"c{at}"))

    def produce(self, rng: Random, key: str, *, creates: bool = False) -> Script:
        """Add two entries; with ``creates``, create the consumer group first."""
        if creates:
            yield _create(key)
        sizes = rng.choice(((0,), (0,), SIZES))
        for pause_s in rng.choice(PAUSES_S), 0:
            content = str(next(self._jobs)).ljust(rng.choice(sizes), ".")
            yield call_of(Act.PUSH, key, f"XADD {key} * job {content}")
            yield pause_s

    def _consume(self, rng: Random, key: str, name: str) -> Script:
        yield _create(key)
        for is_claim in False, rng.random() < 0.6:
            if is_claim:
                idle_ms = rng.choice((0, 100))
                claim = f"XAUTOCLAIM {key} g {name} {idle_ms} 0 COUNT 2"
                call = call_of(Act.CLAIM, key, claim)
            else:
                block = rng.choice(("", "BLOCK 200", "BLOCK 1500"))
                call = _read(key, f"{name} COUNT {rng.choice((1, 2, 3))} {block}")
            yield call
            yield rng.choice(PAUSES_S)
            if done := [one for one in ids_in(call) if rng.random() < 0.6]:
                yield call_of(Act.ACK, key, f"XACK {key} g {' '.join(done)}")

    def _disturb(self, rng: Random, key: str) -> Script:
        yield 0.02 + rng.choice(PAUSES_S)
        yield _remove(key, deletes=rng.random() < 0.5)

    def drain(self, key: str) -> Script:
        """Read what is left of a stream in the healed cluster, and then remove it."""
        for call in (
            _create(key),
            _read(key, "last"),
            call_of(Act.READ, key, f"XPENDING {key} g - + 1000"),
            call_of(Act.READ, key, f"XRANGE {key} - +"),
            _remove(key, deletes=self.deletes[key]),
        ):
            yield call
            is_evicted = key in self._testbed.monitor.facts.removed_at
            if call.error and not (call.error.startswith("BUSYGROUP") or is_evicted):
                raise Violation("queues", f"an error in a healed cluster: {call}")
