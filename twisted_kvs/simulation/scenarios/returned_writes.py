"""
The scenario of a write that is given up as lost, and then returns.

Rule: R28, lost writes.
"""

from __future__ import annotations

from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients

from .replication import COMPACTED_S, REPORTED_S


class ReturnScenarios:
    """A removed node returns with a write that was deleted elsewhere."""

    def __init__(
        self, testbed: Testbed, clients: Clients, injector: FaultInjector
    ) -> None:
        self.cluster, self.names = testbed.cluster, testbed.names
        self.clients = clients
        self.injector = injector

    @operation
    def return_deleted_write(self, node: int, key: int) -> None:
        """
        A client writes a value at a cut-off node, and deletes it at another.  The first
        node is removed, and returns after the others have given that write up.

        The write then comes back under a new dot.  If the tombstone were compacted by
        then, the client would read the value that it has deleted.
        """
        clients, injector, settings = self.clients, self.injector, self.cluster.settings
        injector.cut_off(node)
        for ask, at in ((clients.put, node), (clients.delete, node + 1)):
            clients.until_answered(clients.sessions[0])
            ask(0, at, key)
        injector.view(node + 1, node)
        self.cluster.advance(settings.leaving_s + settings.lost_after_s + COMPACTED_S)
        injector.heal()
        injector.join(node + 1, node)
        self.cluster.advance(REPORTED_S)
        clients.get(0, node + 1, key)
