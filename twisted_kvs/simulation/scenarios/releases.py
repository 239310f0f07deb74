"""
Scenarios of upgrades from the last release, and of rollbacks to it.

Rule: R29, protocol version.
"""

from __future__ import annotations

from twisted_kvs.core.formats.protocol import PROTOCOL_MIN
from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients

from .replication import REPLACED_S, REPORTED_S


class ReleaseScenarios:
    """Scenarios in which some nodes run the last release, and others this one."""

    def __init__(
        self, testbed: Testbed, clients: Clients, injector: FaultInjector
    ) -> None:
        self.testbed, self.clients, self.injector = testbed, clients, injector
        self.cluster, self.names, self.at = testbed.cluster, testbed.names, testbed.at
        self.events = testbed.events

    @operation
    def downgrade(self, node: int) -> None:
        """Roll a node back to the last release, if that release can open its store."""
        name = self.at(node)
        if name not in self.cluster.nodes or name in self.testbed.new_nodes:
            return
        membership = self.cluster.nodes[name].replica.membership
        if membership.record.protocol == PROTOCOL_MIN:
            self.injector.end(node)
            self.cluster.speaks[name] = PROTOCOL_MIN
            self.injector.start(node)
            self.events["put back"] += 1

    @operation
    def update_all_but_one(self, node: int, key: int) -> None:
        """Upgrade all nodes but one, which is cut off meanwhile and then returns."""
        self.injector.partition(1 << self.names.index(self.at(node)))
        self.cluster.advance(REPLACED_S)
        for offset in range(1, len(self.names)):
            self.injector.update(node + offset)
        self.clients.put(0, node, key)
        self.clients.put(1, node + 1, key)
        self.cluster.advance(REPORTED_S)
        self.injector.heal()
        self.cluster.advance(REPORTED_S)
