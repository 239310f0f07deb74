"""
Nodes that restart at a new address behind a slow DNS, as pods of Kubernetes do.

Such a node connects to its peers, but their requests are lost at its old address.

The checker ``readiness``: a restarted node is not ready while a live member of its site
has its old address, unless no other replica of the site leads its failover order.

Rule: R15, roles.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.core.causality import Name
from twisted_kvs.node import Node
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.world.network import OLD_ADDRESS

from .injector import FaultInjector

DOWN_S = 4.0
"""How long the node is down; its peers believe it dead by then."""
PROBE_S = 1.0
"""The time between two readiness checks."""
CONTACT_S = 6.0
"""Seconds within which each peer gossips with a node whose address it has."""


@define(eq=False, repr=False, slots=False)
class NewAddresses:
    """Restarts nodes as a rolling update does, while a client uses the ready ones."""

    _testbed: Testbed
    _clients: Clients
    _injector: FaultInjector

    @operation
    def restart_at_new_address(self, node: int, dns_ms: int) -> None:
        """
        Stop a node in order, start it at a new address, and wait until it is ready.

        :param dns_ms: for how long after its start the peers have the old address.
        """
        testbed, name = self._testbed, self._testbed.at(node)
        if testbed.awake(node) is None:
            return
        self._injector.stop(node, drains=True)
        self._keep_old_address(name, DOWN_S + dns_ms / 1000)
        self.use_ready_nodes(DOWN_S)
        self._injector.start(node)
        started, clock = testbed.cluster.nodes[name], testbed.cluster.clock
        until = clock.seconds() + dns_ms / 1000 + CONTACT_S
        while clock.seconds() < until and testbed.cluster.process(started):
            if started.why_not_ready(draining=False) is None:
                self._check_ready(started)
                return
            self.use_ready_nodes(PROBE_S)

    def use_ready_nodes(self, seconds: float) -> None:
        """Each second, a client writes at a ready node, and reads at all ready ones."""
        testbed, clients = self._testbed, self._clients
        clock = testbed.cluster.clock
        until = clock.seconds() + seconds
        while (began := clock.seconds()) < until:
            ready = [
                index
                for index in range(len(testbed.names))
                if (process := testbed.awake(index))
                and process.node.why_not_ready(draining=False) is None
            ]
            if ready:
                clients.put(0, testbed.cluster.rng.choice(ready), 0)
            for index in ready:
                clients.finish()
                clients.get(0, index, 0)
            clients.finish()
            testbed.cluster.advance(max(began + PROBE_S - clock.seconds(), 0.001))

    def _keep_old_address(self, name: Name, seconds: float) -> None:
        faults = self._testbed.cluster.network.faults
        for peer in self._testbed.names:
            if peer != name and (peer, name) not in faults.cuts:
                self._injector.block(peer, name, OLD_ADDRESS)

        def resolve() -> None:
            for peer in self._misled(name):
                faults.cuts.discard((peer, name))
                del faults.causes[peer, name]

        self._testbed.cluster.clock.callLater(seconds, resolve)

    def _misled(self, name: Name) -> list[Name]:
        """List the nodes that have the old address of a node."""
        causes = self._testbed.cluster.network.faults.causes
        return [n for n in self._testbed.names if causes.get((n, name)) == OLD_ADDRESS]

    def _check_ready(self, node: Node) -> None:
        members = node.members
        site = set(filter(members.sites.is_local, members.alive() & members.peers))
        if node.primary_order.of(members.sites.own).first not in site:
            return
        self._testbed.verdicts.count("readiness")
        if misled := site.intersection(self._misled(node.me)):
            problem = f"{node.me} is ready, but {min(misled)} has its old address"
            raise Violation("readiness", problem)
