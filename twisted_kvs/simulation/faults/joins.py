"""
Operations and a scenario for nodes that join by themselves through seeds.

Rule: R37, nodes that join by themselves.
"""

from __future__ import annotations

from twisted_kvs.core.causality import Name
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.workloads.clients import Clients

from .injector import FaultInjector

TRIES_S = 4.0
"""Seconds within which a joining node has asked its seeds several times."""


class Joins:
    """The operations that start nodes with ``KVS_JOIN``."""

    def __init__(
        self, testbed: Testbed, clients: Clients, injector: FaultInjector
    ) -> None:
        self.testbed, self.cluster, self.names = testbed, testbed.cluster, testbed.names
        self.clients = clients
        self.injector = injector

    @operation
    def join_by_seeds(self, seed: int, key: int) -> None:
        """Start a new node with two initial nodes as seeds; a client writes there."""
        initial = [name for name in self.names if name not in self.testbed.new_nodes]
        name = self.injector.new_name()
        if name is None:
            return
        seeds = (initial[(seed + offset) % len(initial)] for offset in range(2))
        self.cluster.seeds[name] = tuple(dict.fromkeys(seeds))
        self.cluster.start_alone(name)
        self.clients.put(seed, self.names.index(name), key)

    @operation
    def rejoin_with_empty_disk(self, seed: int, key: int) -> None:
        """Check that a removed node with seeds stays out, also with an empty disk."""
        cluster, injector = self.cluster, self.injector
        self.join_by_seeds(seed, key)
        name = min(cluster.seeds.keys() & self.testbed.new_nodes, default=None)
        if name is None:
            return
        injector.readd_removed()
        injector.view(seed, self.names.index(name))

        def is_out() -> bool:
            return all(n.members.view.removed(name) for n in cluster.nodes.values())

        if cluster.advance(TRIES_S, until=is_out):
            injector.replace(self.names.index(name))
            cluster.advance(TRIES_S)
            self.testbed.verdicts.count("membership")
            with checking("membership"):
                back = [
                    node.me
                    for node in cluster.nodes.values()
                    if name in node.members.view.members
                ]
                assert not back, f"{name} was removed, but is a member at {back}"

    @operation
    def return_empty_founder(self, node: int, key: int) -> None:
        """
        Start a node without its disk, with a ``VIEW`` of itself, and all others as its
        seeds.  At first it reaches only a new node, which has no view either.
        """
        cluster, injector = self.cluster, self.injector
        name = injector.at(node)
        if name in self.testbed.new_nodes:
            return
        # Fix the node's index now: indexes are modulo the number of nodes, which grows.
        node, side = self.names.index(name), [name]
        seeds = [one for one in self.names if not self._is_standalone(one)]
        if new := injector.new_name():
            side.append(new)
            cluster.seeds[new] = tuple(seeds)
        injector.partition(sum(1 << self.names.index(one) for one in side))
        injector.end(node, keep_disk=False)
        cluster.seeds[name] = tuple(one for one in (*seeds, *side) if one != name)
        cluster.start([name])
        if new:
            cluster.start_alone(new)
        cluster.advance(TRIES_S * len(self.names))
        self.clients.put(node, node, key)
        injector.heal()

    def _is_standalone(self, name: Name) -> bool:
        """
        Return whether a new node has no seeds, and is in no running node's view.  As a
        seed it would found a second cluster.
        """
        if name not in self.testbed.new_nodes or name in self.cluster.seeds:
            return False
        nodes = self.cluster.nodes.values()
        return not any(name in node.members.view.members for node in nodes)
