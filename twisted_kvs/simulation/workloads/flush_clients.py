"""
Redis clients that flush all keys, and that count and list what is left.

``checks/clears.py`` judges the flushes.  These clients check that DBSIZE and KEYS agree
with the single keys of a replica, also while it has not erased the flushed ones.

Rule: R65, clears.
"""

from __future__ import annotations

from random import Random

from attrs import define

from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.versions import visible
from twisted_kvs.simulation.model.linearizability import FLUSHES, RaceCall, Words
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.redis_calls import CallGenerator
from twisted_kvs.simulation.world.values import applied_values, durable_values

from .clients import Clients
from .crdt_clients import CrdtClients
from .overlapping_steps import OverlappingSteps
from .redis_races import RedisRaces

_WRITES = (*["SET key value"] * 3, "MSET pairs", "EXPIRE key life", "DEL key")
_LISTING_S = 1.0
"""How long a client waits for a count or a list; it judges none that comes later."""


@define(eq=False, repr=False, slots=False)
class FlushClients:
    """Sends flushes alone, in pipelines and in transactions."""

    _testbed: Testbed
    _clients: Clients
    _races: RedisRaces
    _crdts: CrdtClients
    _overlaps: OverlappingSteps

    @operation
    def flush(self, node: int, waits: bool) -> None:
        """A client sends FLUSHDB."""
        self._send(node, [RaceCall((("FLUSHDB",),))], waits=waits)

    @operation
    def flush_between(self, node: int, draw: int, waits: bool) -> None:
        """A client writes, flushes and writes, mostly in one transaction."""
        rng = Random(draw)
        commands = [
            *self._writes(rng),
            (rng.choices(FLUSHES, (6, 1))[0],),
            *self._writes(rng),
        ]
        if rng.random() < 0.1:
            commands += ("FLUSHDB",), *self._writes(rng)
        if rng.random() < 0.7:
            self._send(node, [RaceCall(tuple(commands), True)], waits=waits)
        else:
            self._send(node, [RaceCall((words,)) for words in commands], waits=waits)

    @operation
    def overlap_flush(self, draw: int) -> None:
        """Long and short steps race with a flush."""
        self._races.finish()
        self._overlaps.overlap_with_flush(draw)

    def write(self, node: int, rng: Random) -> None:
        """Write some plain keys and CRDTs in one pipeline, and wait for the replies."""
        if commands := self._writes(rng):
            self._send(node, [RaceCall((words,)) for words in commands], waits=True)
        if rng.random() < 0.5:
            self._crdts.change_crdt(node, rng.randrange(1000))
            self._crdts.finish()
        if rng.random() < 0.3:
            self._clients.put(rng.randrange(3), node, rng.randrange(3))
            self._clients.finish()

    def _writes(self, rng: Random) -> list[Words]:
        call = CallGenerator(rng, self._clients.keys, self._clients.next_serial).call
        forms = rng.choices(_WRITES, k=rng.randrange(3))
        commands = [call(form).commands[0] for form in forms]
        return commands + (self._crdts.additions(rng) if rng.random() < 0.4 else [])

    def _send(self, node: int, pipeline: list[RaceCall], *, waits: bool) -> None:
        self._races.send(node, pipeline, self._clients.keys)
        if waits:
            self._races.finish()

    @operation
    def count_keys(self, node: int) -> None:
        """A client sends DBSIZE and KEYS; each must agree with some replica."""
        testbed, cluster = self._testbed, self._testbed.cluster
        for words in ("DBSIZE",), ("KEYS", "*"):
            if (process := testbed.awake(node)) is None:
                return
            redis, states = testbed.connect(process), self._states()
            redis.send(*words)
            cluster.advance(_LISTING_S, until=redis.is_readable)
            replies = redis.received()
            testbed.deliver(process, redis.hang_up)
            is_steady = states == self._states() and process in cluster.processes
            if is_steady and replies and isinstance(replies[0], int | list):
                self._check_listing(replies[0], [state[0] for state in states])

    def _states(self) -> list[tuple[Process, object, object]]:
        replicas = [(one, one.node.replica) for one in self._testbed.cluster.processes]
        return [(one, its.applied.vv, its.durable.vv) for one, its in replicas]

    def _check_listing(self, reply: int | list[bytes], at: list[Process]) -> None:
        oracle, bounds = self._testbed.monitor.oracle, []
        keys = [key for key in oracle.by_key if not is_internal(key)]
        for process in at:
            for read in applied_values(process.node), durable_values(process.node):
                may = {key for key in keys if visible(read(key))}
                must = {k for k in may if visible(read(k), wall_us=oracle.expired_us())}
                bounds.append((must, may))
        if isinstance(reply, int):
            fits = any(len(must) <= reply <= len(may) for must, may in bounds)
        else:
            listed = {name.decode() for name in reply}
            fits = any(must <= listed <= may for must, may in bounds)
        self._testbed.verdicts.count("clears: counts")
        with checking("clears"):
            assert fits, f"a client has found {reply}, and the nodes have {bounds}"
