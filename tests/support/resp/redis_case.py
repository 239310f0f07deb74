"""Redis clients of a simulated cluster."""

from __future__ import annotations

from typing import Any

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.limits.admission import PortState
from twisted_kvs.node import Node
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    SimulatedRedisClient,
)


class RedisCase(ClusterCase):
    """
    Asks real nodes with the Redis protocol.

    Time passes while a command waits, as in ``ClusterCase``::

        self.start(4, k=3)
        line = self.connect(3)
        self.assertEqual(line.ask("SET", "key", "value"), "OK")
    """

    options: dict[str, Any] = {}
    """Of the ports."""

    def start(self, nodes: int = 4, k: int = 3, **tuned: object) -> Simulation:
        """Start a healthy cluster, in place of an earlier one."""
        self.ports: dict[Node, RedisPort] = {}
        return super().start(nodes, k, **tuned)

    def port_of(self, at: int = 0) -> RedisPort:
        """Return the port of a node; open it the first time."""
        node = self.node(at)
        if node not in self.ports:
            state = PortState(node.settings, node.runtime.clock, node.runtime.freezes)
            self.ports[node] = RedisPort(node, state=state, **self.options)
        return self.ports[node]

    def connect(self, at: int = 0) -> SimulatedRedisClient:
        """Connect to a node."""
        return SimulatedRedisClient(self.cluster, self.port_of(at))

    def assert_refused(self, reply: object, text: str) -> None:
        """Check that a command got an error with this text."""
        self.assertIsInstance(reply, RefusedCommand)
        self.assertIn(text, str(reply))


class OneNodeCase(RedisCase):
    """One client of a node that runs alone."""

    def setUp(self) -> None:
        self.start(1, k=1)
        self.cluster.advance(1)
        self.line = self.connect()
        self.ask = self.line.ask

    def assert_replies(self, *steps: tuple[str, object]) -> None:
        """Check the reply to each command; words are separated by spaces."""
        for command, expected in steps:
            self.assertEqual(self.ask(*command.split()), expected, command)
