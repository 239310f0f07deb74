"""
Simulator operations in which nodes evict keys, as they would at the limit of their data
size (R45).
"""

from __future__ import annotations

import math

from twisted_kvs.simulation.checks.crdts import KEYS
from twisted_kvs.simulation.checks.evictions import (
    check_no_loss,
    check_outcome,
    check_replaced,
)
from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.workloads.clients import Clients


class EvictionScenarios:
    """
    The simulator's eviction scenarios.  They let any node evict any key at any time,
    which covers every eviction policy.
    """

    def __init__(
        self, testbed: Testbed, clients: Clients, injector: FaultInjector
    ) -> None:
        self._testbed, self._clients, self._injector = testbed, clients, injector

    @operation
    def evict(self, node: int, key: int) -> None:
        """
        Make a simulated node evict one key that is not a CRDT, as if it were full.
        """
        self._evict(node, self._clients.key(key))

    @operation
    def evict_crdts(self, node: int) -> None:
        """Make a simulated node evict all CRDT keys, as if it were full."""
        for key in KEYS:
            self._evict(node, key)

    @operation
    def evict_in_partition(self, node: int, key: int, is_newer: bool) -> None:
        """Both sides of a partition write a key, and one side evicts its value."""
        testbed, clients = self._testbed, self._clients
        self._injector.partition(1 << node % len(testbed.names))
        for client, at in enumerate((node + 1, node) if is_newer else (node, node + 1)):
            clients.forget(client)
            clients.put(client, at, key)
            testbed.cluster.advance(1)
        self.evict(node, key)
        self._injector.heal()
        testbed.cluster.advance(1)
        check_outcome(testbed.monitor, clients.key(key), testbed.known())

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
        self._injector.partition(1 << node % len(testbed.names))
        self.evict(node, key)
        self._injector.step_clock_back(node + 1, 60)
        clients.put(0, node + 1, key)
        testbed.cluster.advance(1)
        self._injector.heal()
        # Before and after compaction.
        for _ in range(6):
            testbed.cluster.advance(1)
            for name in nodes:
                siblings = testbed.cluster.disks[name].versions(clients.key(key))
                check_no_loss(testbed.monitor, siblings)

    def _evict(self, node: int, key: str) -> None:
        testbed, monitor = self._testbed, self._testbed.monitor
        process = testbed.main(testbed.at(node))
        if process is None or process.paused_at is not None:
            return
        monitor.note()
        replica = process.node.replica
        before, vv = replica.antichains.applied(key), replica.applied.vv
        for version in process.node.evictor.evict({key: math.inf}):
            monitor.oracle.evictions.add(version.dot)
            monitor.note()
            testbed.events["evicted"] += 1
            testbed.events["deleted"] += 1
            check_replaced(monitor.oracle, monitor.oracle.writes[version.dot], vv)
            if key not in KEYS:
                continue
            with checking("merging"):
                if version.is_seal:
                    monitor.merges.evicted(version.dot, before)
                else:
                    monitor.merges.made(process, version.dot, before, [("DEL", key)])
        process.node.committer.kick()
