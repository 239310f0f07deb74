"""
The scenario of a write that is replaced while its forwarder still waits for the answer.

Rule: R22, repeated requests.
"""

from __future__ import annotations

from itertools import combinations

from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients


class SecondTryScenarios:
    """A replica takes a write of a proxy, and all its messages are lost."""

    def __init__(
        self, testbed: Testbed, clients: Clients, injector: FaultInjector
    ) -> None:
        self._testbed, self._cluster = testbed, testbed.cluster
        self._clients, self._injector = clients, injector

    @operation
    def replace_first_try(self, node: int, key: int, draw: int) -> None:
        """
        A client reads the value of an unanswered PUT, and replaces it at any node.

        :param draw: chooses that node, whether the client deletes, and whether the
            proxy is cut off, so that it makes the second try itself.
        """
        testbed, clients, names = self._testbed, self._clients, self._testbed.names
        if not (proxies := testbed.proxies()):
            return
        proxy = names.index(proxies[node % len(proxies)])
        clients.finish()
        # Keep the first try from the other replicas, which would learn its id.
        for one, other in combinations(set(range(len(names))) - {proxy}, 2):
            self._injector.cut(one, other)
        clients.put(0, proxy, key)
        taker = self._wait_for_write(clients.key(key))
        self._injector.heal()
        if taker is None:
            return
        self._injector.cut_off(taker)
        if draw & 1:
            self._injector.cut_off(proxy)
        self._cluster.advance(0.02)
        clients.get(2, taker, key)
        clients.until_answered(clients.sessions[2 % len(clients.sessions)])
        (clients.delete if draw & 2 else clients.put)(2, taker + draw // 4, key)
        clients.finish()
        self._injector.heal()

    def _wait_for_write(self, key: str) -> int | None:
        """Return the node that makes the next write of a key; None if none does."""
        by_key, names = self._testbed.monitor.oracle.by_key, self._testbed.names
        count = len(by_key.get(key, ()))
        self._cluster.advance(0.1, until=lambda: len(by_key.get(key, ())) > count)
        origins = [write.actor.partition("#")[0] for write in by_key.get(key, ())]
        return next((at for at, n in enumerate(names) if n in origins[count:]), None)
