"""A simulated cluster whose clients ask for the primary's address."""

from __future__ import annotations

from typing import Any

from twisted.internet.address import IPv4Address

from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.peer import RedisAddress
from twisted_kvs.limits.admission import PortState
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient

from .redis_case import RedisCase

QUESTION = "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "kvs"


def default(at: int, **fields: Any) -> RedisAddress:
    """Return the default address of a node."""
    return RedisAddress(name=Name(f"10.1.0.{at}:6379"), **fields)


def announced(at: int) -> RedisAddress:
    """Return an address that the operator has set."""
    return RedisAddress(name=Name(f"kvs.example:700{at}"), announced=True)


class MasterCase(RedisCase):
    """Three replicas, of which the first decides, and a proxy."""

    def open(self, *addresses: RedisAddress | None, **tuned: object) -> None:
        """Start the nodes with default addresses, or these; None: without a port."""
        self.start(4, k=3, **tuned)
        for at in range(4):
            node = self.node(at)
            address = addresses[at] if at < len(addresses) else default(at)
            if address is not None:
                state = PortState(node.settings, node.runtime.clock)
                self.ports[node] = RedisPort(node, state=state, address=address)
        self.cluster.advance(3)
        self.assertEqual(self.node(3).primary_order.queue()[0], self.names[0])

    def connect(self, at: int = 0, host: str = "") -> SimulatedRedisClient:
        """Connect to a node at its default address, or at another one."""
        address = IPv4Address("TCP", host or f"10.1.0.{at}", 6379)
        return SimulatedRedisClient(self.cluster, self.port_of(at), at=address)

    def master(self, at: int, host: str = "") -> str | None:
        """Return what a node names, within the time that clients allow."""
        named = self.connect(at, host).ask(*QUESTION, limit_s=0.1)
        return b":".join(named).decode() if isinstance(named, list) else None
