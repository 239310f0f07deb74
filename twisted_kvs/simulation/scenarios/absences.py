"""
Scenarios in which a member stays away under load, until compaction goes on without it.

Rule: R46, absent members.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from attrs import define

from twisted_kvs.core.freed import FREED_BYTES_MIN
from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.workloads.crdt_clients import CrdtClients
from twisted_kvs.simulation.workloads.queue_clients import QueueClients

from .evictions import EvictionScenarios

ROUNDS = 3
"""How often the clients work during an absence."""


@define(eq=False, repr=False, slots=False)
class AbsenceScenarios:
    """Both sides of a long partition write; either may restart, or evict."""

    _testbed: Testbed
    _clients: Clients
    _injector: FaultInjector
    _others: tuple[CrdtClients, QueueClients, EvictionScenarios]

    def __attrs_post_init__(self) -> None:
        self._crdts, self._workers, self._evictions = self._others

    @operation
    def stay_away(self, node: int, draw: int, restarts: bool) -> None:
        """A member is cut off for long, while clients write values with a TTL."""
        self._stay_away(self._put, node, draw, restarts=restarts)

    @operation
    def stay_away_merging(self, node: int, draw: int, restarts: bool) -> None:
        """A member is cut off for long, while clients change CRDTs."""
        self._stay_away(self._change, node, draw, restarts=restarts)

    @operation
    def stay_away_at_work(self, node: int, draw: int, restarts: bool) -> None:
        """A member is cut off for long, while clients push and pop jobs."""
        self._stay_away(self._work, node, draw, restarts=restarts)

    def _stay_away(
        self,
        work: Callable[[int, Random], None],
        node: int,
        draw: int,
        *,
        restarts: bool,
    ) -> None:
        rng, cluster = Random(draw), self._testbed.cluster
        settings = cluster.settings
        absent_s = max(settings.blocked_after_s, settings.dead_after_s)
        self._injector.cut_off(node)
        for number in range(ROUNDS):
            for side in rng.sample((node, node + 1), 2):
                work(side, rng)
                if settings.evicts and rng.random() < 0.4:
                    self._evictions.evict_all(side)
            if restarts and not number:
                self._injector.restart(node + rng.randrange(2))
            passes_s = 2 * settings.compact_interval_s + 1.5
            cluster.advance(passes_s if number else absent_s + 1.5)
        self._injector.heal()

    def _put(self, node: int, rng: Random) -> None:
        self._clients.forget(0)
        key, ttl_s = self._clients.key(rng.randrange(3)), rng.choice((1, 3600))
        self._clients.cache(0, node, key, ttl_s=ttl_s, size=FREED_BYTES_MIN)
        self._clients.until_answered(self._clients.sessions[0])

    def _change(self, node: int, rng: Random) -> None:
        for _ in range(3):
            self._crdts.change_crdt(node, rng.randrange(1000))

    def _work(self, node: int, rng: Random) -> None:
        self._workers.produce(node, rng.randrange(1000))
        self._workers.work_queue(rng.randrange(1000))
