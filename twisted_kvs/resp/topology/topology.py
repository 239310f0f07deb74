"""
How the cluster appears to Redis clients: as one master, or as a Redis Cluster.

Without groups every node takes all keys, and Sentinel clients hear of a new master.
With groups a client is redirected to the process that has its keys.

Rule: G7, Redis Cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from twisted_kvs.node_api import NodeApi
from twisted_kvs.resp.subscriptions.channels import Deliver

from .fallback import Fallback
from .master import Address, Master
from .routing import SlotRouter
from .shards import Shards


class Topology:
    """Decides which kind of Redis server this node appears to be."""

    def __init__(
        self, node: NodeApi, master: Master, shards: Shards, fallback: Fallback
    ) -> None:
        self._members = node.members
        self.master, self.shards, self.fallback = master, shards, fallback
        self.has_groups = shards.slot_range.groups > 1
        self.mode = "cluster" if self.has_groups else "standalone"
        """The server mode that INFO and HELLO report."""
        self.router = (
            SlotRouter(shards.slot_range, master, node.runtime.turn)
            if self.has_groups
            else None
        )
        """Redirects clients to the group of their keys; None without groups."""

    @property
    def is_master(self) -> bool:
        """
        Whether the node reports the role master.  Clients and load balancers check the
        role before they write, and every member accepts writes.  So only a node that
        was removed, or is still joining, reports another role.
        """
        return not (self._members.removed or self._members.joining)

    @property
    def has_cluster_clients(self) -> bool:
        """Whether clients of Redis Cluster may be among this node's clients."""
        return self.has_groups or self.master.has_cluster_clients

    def check(self, clients: Callable[[], Mapping[Deliver, Address]]) -> None:
        """
        Without groups, tell Sentinel clients of a new master; call it every second.

        :param clients: returns the local address of each client's connection.
        """
        if not self.has_groups:
            self.master.check(clients)
