"""
The parts of a simulated node that ``KVSService`` starts and stops, as for a real one.

So a simulated node drains, hands over and closes its port in the order of a real one.
"""

from __future__ import annotations

import math
from functools import cached_property

from twisted.application.service import Service
from twisted.internet.defer import Deferred, succeed

from twisted_kvs.limits.admission import PortState
from twisted_kvs.node import Node
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.service.lifecycle import ANSWER_S, NodeService, Parts

from .network import Network, SimulatedTransport


class SimulatedPorts(Service):
    """A node's ports for peers and for Redis clients."""

    def __init__(self, node: Node, network: Network, *, beside: bool) -> None:
        """:param beside: whether another process answers under the same name."""
        self.node, self._network, self._beside = node, network, beside
        self.state = PortState(
            node.settings,
            node.runtime.clock,
            node.runtime.freezes,
            node.runtime.reply_room,
        )

    @cached_property
    def redis(self) -> RedisPort:
        """Made at its first use, because most processes never need it."""
        return RedisPort(self.node, state=self.state)

    def startService(self) -> None:
        super().startService()
        runtime = self.node.runtime
        self._network.listen(
            runtime.me,
            runtime.boot_id,
            self.node.answer_peer,
            speaks=runtime.speaks,
            beside=self._beside,
        )

    def stopService(self) -> None:
        """Refuse new connections; requests that have arrived are still answered."""
        super().stopService()
        self._network.close_port(self.node.runtime.boot_id)

    def close_connections(self) -> Deferred[None]:
        """Close the Redis connections, each after its next reply."""
        if "redis" not in vars(self):
            return succeed(None)
        return self.redis.close(grace_s=ANSWER_S)


class SimulatedGossip(Service):
    """When a node gossips next; the cluster starts each round, to save timers."""

    due_at = math.inf

    def stopService(self) -> None:
        super().stopService()
        self.due_at = math.inf


def assemble(
    ports: SimulatedPorts, gossip: SimulatedGossip, transport: SimulatedTransport
) -> Parts:
    """Return the parts that ``KVSService`` starts and stops."""
    return Parts(
        port=ports,
        node=NodeService(ports.node, start_lines=()),
        gossip=gossip,
        turns=Service(),
        leave=ports.state.drain,
        close_connections=ports.close_connections,
        close_transport=transport.close,
    )
