"""
Scenarios that fill the nodes' cap (``maxmemory``), or evict keys at chosen moments.

Rule: R45, eviction.
"""

from __future__ import annotations

import math
from random import Random

from twisted_kvs.simulation.checks.crdts import KEYS
from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.model.jobs import QUEUE
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients

CAP_BYTES = 200_000
"""
The nodes' ``maxmemory``.  It leaves room for all keys other than those of the cache,
so that a volatile policy need refuse no write.
"""
CACHE_KEYS = tuple(f"cache{number}" for number in range(12))
_CACHED_BYTES = CAP_BYTES // 8


class EvictionScenarios:
    """Fills the cap, or makes any node evict any key, as some policy might."""

    def __init__(
        self, testbed: Testbed, clients: Clients, injector: FaultInjector
    ) -> None:
        self._testbed, self._clients, self._injector = testbed, clients, injector

    @operation
    def fill_cache(self, node: int, draw: int) -> None:
        """A client writes values with a TTL that take three quarters of the cap."""
        clients = self._clients
        for key in Random(draw).sample(CACHE_KEYS, 6):
            clients.cache(0, node, key, ttl_s=600, size=_CACHED_BYTES)
            clients.until_answered(clients.sessions[0])

    @operation
    def evict(self, node: int, key: int) -> None:
        """A node evicts one plain key, as if it were full."""
        self._evict(node, self._clients.key(key))

    @operation
    def evict_crdts(self, node: int) -> None:
        """A node evicts all CRDTs, as if it were full."""
        for key in KEYS:
            self._evict(node, key)

    @operation
    def evict_all(self, node: int) -> None:
        """A node evicts the plain keys, the CRDTs and a queue."""
        for key in (*self._clients.keys, *KEYS, QUEUE):
            self._evict(node, key)

    @operation
    def evict_in_partition(self, node: int, key: int, is_newer: bool) -> None:
        """Both sides of a partition write a key, and one side evicts its value."""
        testbed, clients = self._testbed, self._clients
        self._injector.cut_off(node)
        for client, at in enumerate((node + 1, node) if is_newer else (node, node + 1)):
            clients.forget(client)
            clients.put(client, at, key)
            testbed.cluster.advance(1)
        self.evict(node, key)
        self._injector.heal()
        testbed.cluster.advance(1)
        testbed.monitor.evictions.check_outcome(clients.key(key), testbed.joined_vv())

    @operation
    def evict_siblings(self, node: int, key: int) -> None:
        """
        Three sides of a partition write a key, one after the other.  The sides of the
        first and the last write meet, and evict both; the second write must not be
        shown afterwards.
        """
        testbed, clients, injector = self._testbed, self._clients, self._injector
        sides = [1 << (node + offset) % len(testbed.names) for offset in range(3)]
        for side in sides:
            injector.partition(side)
        for client in range(3):
            clients.forget(client)
            clients.put(client, node + client, key)
            testbed.cluster.advance(1)
        injector.heal()
        injector.partition(sides[1])
        testbed.cluster.advance(2)
        self.evict(node, key)
        injector.heal()
        testbed.cluster.advance(2)
        for at in range(len(testbed.names)):
            clients.get(1, at, key)
            clients.until_answered(clients.sessions[1])
        testbed.monitor.evictions.check_outcome(clients.key(key), testbed.joined_vv())

    @operation
    def evict_beside_slow_clock(self, node: int, key: int) -> None:
        """
        A node evicts a new value, while across a partition a node whose wall clock is
        behind overwrites it.  Check that the eviction does not hide the overwrite.
        """
        testbed, clients = self._testbed, self._clients
        nodes = testbed.cluster.nodes
        clients.put(0, node, key)
        testbed.cluster.advance(0.1)
        self._injector.cut_off(node)
        self.evict(node, key)
        self._injector.step_clock_back(node + 1, 60)
        clients.put(0, node + 1, key)
        testbed.cluster.advance(1)
        self._injector.heal()
        # Check several times, before and after compaction.
        for _ in range(6):
            testbed.cluster.advance(1)
            for name in nodes:
                siblings = testbed.cluster.disks[name].stored(clients.key(key))
                testbed.monitor.evictions.check_no_loss(siblings)

    def _evict(self, node: int, key: str) -> None:
        if process := self._testbed.awake(node):
            process.node.eviction.evictions.evict({key: math.inf})
            process.node.committer.kick()
