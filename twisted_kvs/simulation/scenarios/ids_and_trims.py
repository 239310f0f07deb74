"""
Redis clients that act on replies which several primaries give: they take ids from a
counter, or read a list and later trim or edit it.

They pause between their commands, so later operations and faults fall in between.

Rules: R48, ordered keys and ids; R49, late elements.
"""

from __future__ import annotations

import math
from random import Random

from twisted_kvs.core.causality import Name
from twisted_kvs.simulation.checks.refusals import Requires
from twisted_kvs.simulation.checks.trims import ConsumedList
from twisted_kvs.simulation.excuses.promises import CONVERGE_S
from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.model.jobs import ID_KEYS, Act, QueueCall
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.workloads.queue_clients import (
    SIZES,
    Move,
    Script,
    ScriptedClients,
    call_of,
)

PAUSES_S = (0, 0.02, 0.15, 0.6, 1.5, 4)
FAILOVER_S = 4.0
"""After this time each side of a partition has a primary."""
_COUNTER, _HASH = ID_KEYS
_INCREMENTS = (
    *[f"INCR {_COUNTER}"] * 3,
    f"INCRBY {_COUNTER} 1500",
    f"HINCRBY {_HASH} next 1",
)


class IdsAndTrims(ScriptedClients):
    """The operations that start these clients."""

    def __init__(
        self, testbed: Testbed, clients: Clients, injector: FaultInjector
    ) -> None:
        super().__init__(testbed, clients)
        self._injector = injector

    @operation
    def take_ids(self, draw: int) -> None:
        """A client at each node takes an id, and another one after a pause."""
        rng = Random(draw)
        command = rng.choice(_INCREMENTS)
        for node in range(len(self._testbed.names)):
            self.connect(node, self._take_ids(command, rng.choice(PAUSES_S)))
        self._cluster.advance(0.02)

    @operation
    def take_ids_apart(self, node: int, draw: int, loses_disk: bool) -> None:
        """A node is cut off, and perhaps replaced, while clients take ids."""
        self.take_ids(draw)
        self._cluster.advance(0.5)
        self._injector.cut_off(node)
        if loses_disk:
            self._injector.replace(node)
        self._cluster.advance(FAILOVER_S)
        self.take_ids(draw)

    def _take_ids(self, command: str, pause_s: float) -> Script:
        key = command.split()[1]
        for wait_s in pause_s, 0:
            reply = yield (call := call_of(Act.COUNT, key, command))
            assert call.node is not None
            self._monitor.refusals.check(
                call.node, reply, sent=call.sent, needs=Requires.DECISION, what=call
            )
            if isinstance(reply, int):
                self._monitor.ids.returned(call, reply)
            yield wait_s

    @operation
    def read_then_trim(self, node: int, draw: int) -> None:
        """A producer at each node pushes to a new list, and one consumer takes it."""
        rng = Random(draw)
        self._begin(node, rng, [rng.choice(PAUSES_S), rng.choice((0.6, math.inf))])
        self._cluster.advance(0.05 + self._cluster.network.round_trip_s / 2)

    @operation
    def trim_after_heal(self, node: int, draw: int) -> None:
        """Like ``read_then_trim``, but a partition heals before the first trim."""
        rng = Random(draw)
        self._injector.cut_off(node)
        self._cluster.advance(FAILOVER_S)
        self._begin(node + rng.randrange(2), rng, [rng.choice((1.5, math.inf)), 0])
        self._cluster.advance(0.3)
        self._injector.heal()

    @operation
    def trim_in_partition(self, node: int, draw: int) -> None:
        """Like ``read_then_trim``, but the primary is cut off; its successor lags."""
        rng, primary = Random(draw), self._testbed.primary()
        self._injector.cut(primary, primary + 1)
        self._begin(node, rng, [rng.choice((0, *[FAILOVER_S + 0.7] * 2)), math.inf])
        self._cluster.advance(rng.choice((0.1, 1, 1)))
        self._injector.partition(1 << primary)
        self._cluster.advance(FAILOVER_S + 1)

    @operation
    def edit_list(self, node: int, draw: int) -> None:
        """The only client of a new list reads it, adds to it, and uses an index."""
        lists = self._monitor.trims.lists
        lists[key := f"edited{len(lists)}"] = ConsumedList(is_edited=True)
        self.connect(node, self._edit(Random(draw), key))
        self._cluster.advance(0.05)

    def _edit(self, rng: Random, key: str) -> Script:
        sizes = rng.choice(((0,), SIZES))
        for _ in range(2):
            yield (push := self.push(rng, key, 4, left=False, sizes=sizes))
            yield call_of(Act.READ, key, rng.choice(("READONLY", "READWRITE")))
            yield call_of(Act.READ, key, f"LRANGE {key} 0 -1")
            if is_deleted := rng.random() < 0.3:
                yield call_of(Act.CLEAR, key, f"DEL {key}")
            yield rng.choice((*PAUSES_S, math.inf))
            if is_deleted:
                yield (push := self.push(rng, key, 4, left=False, sizes=sizes))
            yield self._put_job(rng, b"LINSERT", key, b"AFTER", push.commands[0][2])
            if rng.random() < 0.5:
                yield self._put_job(rng, b"LSET", key, b"3")
            yield call_of(Act.CLEAR, key, f"LTRIM {key} 2 -1")
            yield Move(rng.randrange(len(self._testbed.names)))

    def _put_job(self, rng: Random, name: bytes, key: str, *where: bytes) -> QueueCall:
        """Return a call of LINSERT or LSET with a new job."""
        call = self.push(rng, key, 1, left=False)
        call.commands[0][:2] = name, key.encode(), *where
        return call

    def _begin(self, node: int, rng: Random, works_s: list[float]) -> None:
        """:param works_s: for each round, the time between the read and the trim."""
        lists, left = self._monitor.trims.lists, rng.random() < 0.5
        key, sizes = f"batch{len(lists)}", rng.choice(((0,), (0,), SIZES))
        lists[key] = ConsumedList()

        def produce(rng: Random) -> Script:
            for wait_s in rng.choice((0, 0.02, 0.15, 0.6, FAILOVER_S)), 0:
                push = self.push(rng, key, rng.randint(1, 2), left=left, sizes=sizes)
                yield push
                if len(push.jobs) == 2 and rng.random() < 0.5:
                    # Avoid the consumer's end, where Redis would lose the job, too.
                    side, pivot = b"BEFORE" if left else b"AFTER", push.commands[0][2]
                    yield self._put_job(rng, b"LINSERT", key, side, pivot)
                yield wait_s

        for at in range(len(self._testbed.names)):
            self.connect(at, produce(Random(rng.random())))
        self.connect(node, self._consume(Random(rng.random()), key, left, works_s))

    def _consume(
        self, rng: Random, key: str, left: bool, works_s: list[float]
    ) -> Script:
        """:param left: whether the producers push to the left end."""
        consumed = self._monitor.trims.lists[key]
        for work_s in works_s:
            yield rng.choice((0.015, 0.03, 0.2))
            consumed.begin_round()
            count = rng.choice((2, 3, 100))
            span = f"{-count} -1" if left else f"0 {count - 1}"
            yield (read := call_of(Act.READ, key, f"LRANGE {key} {span}"))
            if not (count := len(read.jobs)):
                continue
            yield work_s
            if rng.random() < 0.25 and (others := self._same_primary(read.node)):
                consumed.has_moved = True
                yield Move(rng.choice(others))
            span = f"0 {-count - 1}" if left else f"{count} -1"
            yield (trim := call_of(Act.CLEAR, key, f"LTRIM {key} {span}"))
            if trim.error:
                return  # The trim may still run, after the next read.

    def _same_primary(self, node: Name | None) -> list[int]:
        """Return the other nodes that have the same primary in a healthy cluster."""
        sites, names = self._cluster.sites, self._testbed.names
        if node is None or (self._cluster.settings.redis_local and not sites):
            return []
        together = self._monitor.sites.are_together
        return [
            at for at, one in enumerate(names) if one != node and together(one, node)
        ]

    def conclude(self) -> None:
        """Let the clients finish in the healed cluster, and judge the lists."""
        self.hurry()
        self.finish()
        if not (self._monitor.trims.lists and self._monitor.is_strict):
            return

        def have_all() -> bool:
            nodes = self._cluster.nodes.values()
            return all(self._testbed.has_all(n) for n in nodes if n.members.is_replica)

        def read() -> Script:
            for key in self._monitor.trims.lists:
                yield (call := call_of(Act.READ, key, f"LRANGE {key} 0 -1"))
                if call.error:
                    raise Violation("queues", f"an error in a healed cluster: {call}")

        self._cluster.advance(CONVERGE_S, until=have_all)
        self.connect(self._testbed.primary(), read())
        self.finish()
        self._monitor.trims.check(self.calls)
