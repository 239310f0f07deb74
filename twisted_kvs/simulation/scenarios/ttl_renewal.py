"""
Scenarios in which a node that lacks writes is asked to change a key's TTL (R31).

Rule: R31, renewals.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.redis_races import RedisRaces

FORGOTTEN_S = 12.0
"""The wait for a healthy cluster to compact a tombstone."""


@define(eq=False, repr=False, slots=False)
class RenewalScenarios:
    """Scenarios in which Redis clients change TTLs at nodes that are cut off."""

    _testbed: Testbed
    _injector: FaultInjector
    _redis_races: RedisRaces

    @operation
    def renew_deleted_value(self, node: int, key: int) -> None:
        """
        A client deletes a value, and then sets its TTL at a cut-off node that still has
        it.
        """
        ask = self._redis_races.ask
        ask(node + 1, "SET key value", key)
        self._injector.partition(1 << node % len(self._testbed.names))
        ask(node + 1, "DEL key", key)
        self._carry(node + 1, node)
        ask(node, "EXPIRE key life", key)

    @operation
    def lock_in_partition(self, node: int, key: int) -> None:
        """
        A Redis client writes on one side of a partition, takes its session to the other
        side, and takes a lock there with SET and EXPIRE.
        """
        ask = self._redis_races.ask
        self._injector.partition(1 << node % len(self._testbed.names))
        ask(node + 1, "SET key value", key + 1)
        self._carry(node + 1, node)
        ask(node, "SET key value", key)
        ask(node, "EXPIRE key life", key)

    def _carry(self, node: int, other: int) -> None:
        """Take the Redis session from ``node`` to ``other``, with ``KVS.SESSION``."""
        session = self._redis_races.ask(node, "KVS.SESSION", 0)
        if isinstance(session, bytes):
            self._redis_races.ask(other, f"KVS.SESSION {session.decode()}", 0)

    @operation
    def renew_compacted_value(self, node: int, key: int) -> None:
        """
        A client sets a value's TTL at a cut-off proxy, after the value's delete was
        compacted.
        """
        ask, last = self._redis_races.ask, len(self._testbed.names) - 1
        self._injector.partition(1 << last)
        ask(last, "SET key value", key)
        self._injector.heal()
        self._testbed.cluster.advance(4)
        ask(node % last, "DEL key", key)
        self._testbed.cluster.advance(FORGOTTEN_S)
        self._injector.partition(1 << last)
        ask(last, "EXPIRE key life", key)
