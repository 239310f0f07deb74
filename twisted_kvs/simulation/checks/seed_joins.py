"""
Checks that a node with seeds (``KVS_JOIN``) writes only once it has joined, and founds
no cluster beside that of its seeds.

Rule: R37, nodes that join by themselves.
"""

from __future__ import annotations

from twisted_kvs.core.causality import Name
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.cluster import SimulatedCluster


class SeedJoinChecks:
    """Checks the nodes with seeds.  Such a node has joined once any view names it."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._joined_nodes: set[Name] = set()

    def on_time_step(self) -> None:
        """Record the nodes that have joined by now, and check their views."""
        seeds = self._cluster.seeds
        for process in self._cluster.processes if seeds else ():
            members = process.node.members
            self._joined_nodes.update(filter(members.view.knows, seeds))
            if members.view and not any(map(members.view.knows, members.seeds.names)):
                self._check_founder(process.name, members.seeds.names)

    def _check_founder(self, name: Name, seeds: tuple[Name, ...]) -> None:
        """Check that no seed has a view, given that the node's view names no seed."""
        nodes = self._cluster.nodes
        with checking("membership"):
            older = [one for one in seeds if one in nodes and nodes[one].members.view]
            assert not older, f"{name} has founded a cluster beside that of {older}"

    def on_version(self, name: Name) -> None:
        """Check that a node which has just made a write has no seeds, or has joined."""
        self.on_time_step()
        with checking("membership"):
            is_joining = name in self._cluster.seeds and name not in self._joined_nodes
            assert not is_joining, f"{name} writes, but no view has named it"
