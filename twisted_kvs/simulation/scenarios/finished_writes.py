"""
Scenarios in which a client acts on a key right after another client's write of it has
finished at another node.

Rules: R9, delete; R23, the primary.
"""

from __future__ import annotations

from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.workloads.redis_races import RedisRaces

from .replication import REPLICATED_S


class FinishedWriteScenarios:
    """A delete or a condition follows a write, without that write's payload."""

    def __init__(
        self,
        testbed: Testbed,
        clients: Clients,
        injector: FaultInjector,
        races: RedisRaces,
    ) -> None:
        self._cluster, self._monitor = testbed.cluster, testbed.monitor
        self._clients, self._injector, self._races = clients, injector, races

    @operation
    def delete_across_cut(self, node: int, key: int, way: str, wait_ms: int) -> None:
        """
        A node deletes a key, and is cut off.  A client fills the key at another node.
        Then the first node, which lacks the key, deletes it again.

        :param way: ``DEL`` or ``HTTP``.
        :param wait_ms: the time between the write's answer and the second delete.
        """
        for _ in range(2):  # The second delete finds no value.
            self._delete(node, key, way)
        self._injector.cut_off(node)
        self._put(node + 1, key)
        self._cluster.advance(wait_ms / 1000)
        self._delete(node, key, way)
        self._injector.heal()

    @operation
    def condition_after_put(self, node: int, key: int) -> None:
        """A client reads a key, and writes on that ETag after a PUT elsewhere."""
        clients = self._clients
        self._put(node, key)
        self._cluster.advance(REPLICATED_S)
        clients.get(0, node, key)
        clients.finish()
        self._put(node + 1, key)
        clients.compare_and_set(0, node, key)
        clients.finish()

    def _put(self, node: int, key: int) -> None:
        self._clients.finish()
        self._clients.put(1, node, key)
        self._clients.finish()
        self._cluster.advance(0.001)

    def _delete(self, node: int, key: int, way: str) -> None:
        clients, sent = self._clients, self._cluster.clock.seconds()
        if way == "HTTP":
            clients.forget(0)
            clients.delete(0, node, key)
            clients.finish()
            return
        if self._races.ask(node, f"{way} key", key) in (0, 1):
            self._monitor.record_writes()
            checks = self._monitor.finished_writes
            checks.check_delete(clients.key(key), clients.at(node), sent=sent)
