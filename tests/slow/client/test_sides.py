"""The Python clients use one side of a partition."""

from __future__ import annotations

from typing import Any, cast

from twisted.internet.protocol import Factory
from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import (
    PORT,
    AsyncInMemory,
    InMemory,
    TwistedInMemory,
    World,
)
from tests.support.web.fakes import FakeOperations, gate_of, match_of
from twisted_kvs.client.backup import load
from twisted_kvs.client.connections.nodes import FALLBACK_S
from twisted_kvs.core.causality import Name
from twisted_kvs.core.settings import Settings
from twisted_kvs.limits.admission import PortState
from twisted_kvs.web.operators.health_api import HealthApi
from twisted_kvs.web.port.http_port import HttpPort


class Service(Factory):
    """One address that leads each connection to the next of some ports."""

    def __init__(self, ports: list[HttpPort]) -> None:
        self._ports = ports

    def buildProtocol(self, addr: Any) -> Any:
        self._ports.append(self._ports.pop(0))
        return self._ports[-1].buildProtocol(addr)


class SidesCase(SynchronousTestCase):
    """Three replicas."""

    kind: type[InMemory] = InMemory

    def setUp(self) -> None:
        self.world = world = World()
        world.start(3)
        self.names, self.way = [Name(name) for name in world.names], self.kind(world)
        self.ports = [self.serve(name) for name in self.names]

    def serve(self, name: Name) -> HttpPort:
        world, node = self.world, self.world.cluster.nodes[name]
        health = HealthApi(lambda: None, lambda: False, lambda: node.side.rank)
        port = HttpPort(
            match_of(cast(FakeOperations, node), main=health.main),
            state=PortState(Settings(), world),
            gate=gate_of(name),
            reactor=world,
            side_rank=lambda: node.side.rank,
        )
        world.listen(name.partition(":")[0], PORT, port)
        return port

    def split(self, *sides: str) -> None:
        cluster = self.world.cluster
        cluster.network.partition(*([self.names[int(n)] for n in x] for x in sides))
        cluster.advance(5)

    def connect(self, nodes: Any) -> Any:
        client = self.way.connect(nodes)
        self.addCleanup(client.close)
        return client

    def writer(self, client: Any) -> int:
        """Write, and return the number of the node that has taken the write."""
        return int(self.way.wait(client.put("key", "x")).node_id)


class BlockingTests(SidesCase):
    """The blocking client."""

    def test_old_and_new_clients_use_the_majority(self) -> None:
        old = self.connect(self.names)
        self.assertEqual(self.writer(old), 0)
        self.split("0", "12")
        self.assertEqual(
            [self.writer(old), self.writer(self.connect(self.names))], [1, 1]
        )

    def test_without_a_majority_all_use_the_same_side(self) -> None:
        self.split("0", "1", "2")
        orders = self.names, self.names[::-1], self.names[1:] + self.names[:1]
        self.assertEqual([self.writer(self.connect(x)) for x in orders], [0, 0, 0])

    def test_the_minority_serves_until_the_majority_is_reached(self) -> None:
        self.split("0", "12")
        for name in self.names[1:]:
            self.world.hang(name)
        client = self.connect(self.names)
        self.assertEqual(self.writer(client), 0)
        began = self.world.seconds()
        self.assertEqual(self.writer(client), 0)
        self.assertLess(self.world.seconds() - began, 0.2)
        self.world.dropped.clear()
        self.world.advance(FALLBACK_S)
        self.assertEqual(self.writer(client), 1)

    def test_a_client_of_one_node_is_served(self) -> None:
        self.split("0", "12")
        self.assertEqual(self.writer(self.connect(self.names[0])), 0)

    def test_one_address_for_all_nodes(self) -> None:
        self.world.listen("10.0.0.99", PORT, Service(self.ports))
        self.split("01", "2")
        writers = [self.writer(self.connect(f"10.0.0.99:{PORT}")) for _ in range(4)]
        self.assertEqual(set(writers), {0, 1})

    def test_host_names(self) -> None:
        self.world.hosts = {"lone": ["10.0.0.21"], "rest": ["10.0.0.23"]}
        self.split("0", "12")
        self.assertEqual(self.writer(self.connect(["lone:8080", "rest:8080"])), 2)


class AsyncTests(BlockingTests):
    """The client for asyncio."""

    kind = AsyncInMemory


class TwistedTests(BlockingTests):
    """The client for Twisted."""

    kind = TwistedInMemory


class FeedTests(SidesCase):
    """Requests that last."""

    def test_a_change_feed_moves_to_the_majority(self) -> None:
        feed = self.connect(self.names).watch("")
        self.addCleanup(feed.close)
        while not next(feed).live:
            pass
        self.split("0", "12")
        self.connect(self.names).put("new", "x")
        self.assertEqual([key for _ in range(3) for key in next(feed).keys], ["new"])

    def test_a_load_goes_to_the_majority(self) -> None:
        self.split("0", "12")
        load(self.connect(self.names), [b'{"key": "new", "value": "x"}\n'])
        self.assertEqual(self.connect(self.names[1]).get("new"), "x")
