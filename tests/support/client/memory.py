"""
The three clients in memory, with real nodes on simulated disks, over HTTP.

Time passes only while a client waits.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, cast

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import TimeoutError as ConnectTimeoutError
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.client import URI, Agent, HTTPConnectionPool
from twisted.web.iweb import IAgentEndpointFactory
from zope.interface import implementer

from tests.support.memory_network import MemoryConnector, MemoryNetwork
from tests.support.web.fakes import FakeOperations, gate_of, match_of
from twisted_kvs.client import AsyncClient, Client, TwistedClient
from twisted_kvs.client.connections.nodes import NodeAddress
from twisted_kvs.client.protocol.session import Resolve
from twisted_kvs.core.causality import Name
from twisted_kvs.core.settings import Settings
from twisted_kvs.limits.admission import PortState
from twisted_kvs.node import Node
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.web.api import Answer
from twisted_kvs.web.messages.bodies import to_json
from twisted_kvs.web.port.http_port import HttpPort
from twisted_kvs.web.port.request import Match

PORT = 8080
STEP_S = 0.002
PATIENCE_S = 60.0


def _status(node: Node, _: object) -> Answer:
    return Answer(200, to_json(node.reports.status()))


class World(MemoryNetwork):
    """A network, and a cluster in it."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster = SimulatedCluster(1)
        self.names: list[str] = []
        self.hosts: dict[str, list[str]] = {}
        """Addresses by host name."""

    def start(self, nodes: int = 4) -> None:
        """Start nodes, the first three as replicas."""
        names = [Name(f"10.0.0.{21 + n}:{PORT}") for n in range(nodes)]
        self.cluster.start(names)
        self.cluster.advance(3)
        self.names = list(names)
        for name in names:
            node = self.cluster.nodes[name]
            status = partial(_status, node)
            self.serve(name, match_of(cast(FakeOperations, node), status=status))

    def serve(self, name: str, match: Match) -> None:
        """Answer requests to an address."""
        state = PortState(Settings(), self)
        site = HttpPort(match, state=state, gate=gate_of(name), reactor=self)
        self.listen(name.partition(":")[0], PORT, site)

    def kill(self, name: str) -> None:
        """Kill a process, as ``kill -9`` does."""
        host = name.partition(":")[0]
        self.cluster.kill(Name(name))
        self.stop(host, PORT)
        self.cut(name)

    def cut(self, name: str) -> None:
        """Close the connections to a node; what it has not sent yet is lost."""
        for near, far in self.connections:
            if near.getPeer().host == name.partition(":")[0] and far.connected:
                far.abortConnection()

    def lose_answers(self, name: str) -> None:
        """Drop everything that a node sends on its open connections."""
        for near, far in self.connections:
            if near.getPeer().host == name.partition(":")[0]:
                far.frozen = True

    def hang(self, name: str) -> None:
        """Let a node neither accept connections nor answer on those it has."""
        self.dropped.add((name.partition(":")[0], PORT))
        for near, far in self.connections:
            if near.getPeer().host == name.partition(":")[0]:
                near.frozen = far.frozen = True

    def connectTCP(
        self,
        host: str,
        port: int,
        factory: Any,
        timeout: float = 30,
        bindAddress: Any = None,
    ) -> MemoryConnector:
        connector = super().connectTCP(host, port, factory)

        def give_up() -> None:
            if not connector.given_up and connector in self.connecting:
                connector.refuse(Failure(ConnectTimeoutError()))

        self.callLater(timeout, give_up)
        return connector

    @property
    def nameResolver(self) -> World:
        """The resolver that Twisted's client uses."""
        return self

    def resolveHostName(self, receiver: Any, host: str, port: int) -> None:
        receiver.resolutionBegan(None)
        for address in self.hosts.get(host, ()):
            receiver.addressResolved(IPv4Address("TCP", address, port))
        receiver.resolutionComplete()

    def wait(self, until: Callable[[], object], seconds: float = PATIENCE_S) -> bool:
        """Let time pass until something holds; return whether it does."""
        end = self.seconds() + seconds
        self.flush()
        while not until():
            if self.seconds() >= end - STEP_S / 2:
                return False
            self.cluster.advance(STEP_S)
            self.advance(STEP_S)
        return True


class MemorySocket(Protocol):
    """A blocking socket; the clock advances while a client waits for it."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._received = b""
        self._lost = False
        self._timeout_s = 0.0
        # Readable as the socket would be: when it has data, or its end.
        self._reader, self._writer = os.pipe()

    def dataReceived(self, data: bytes) -> None:
        self._received += data
        os.write(self._writer, b"x")

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not self._lost:
            os.write(self._writer, b"x")
        self._lost = True

    def fileno(self) -> int:
        return self._reader

    def settimeout(self, seconds: float) -> None:
        self._timeout_s = seconds

    def sendall(self, data: bytes) -> None:
        cast(Any, self.transport).write(data)

    def recv(self, size: int) -> bytes:
        until = self._timeout_s
        if not self._world.wait(lambda: self._received or self._lost, until):
            raise TimeoutError
        piece, self._received = self._received, b""
        if piece:
            os.read(self._reader, 2**16)
        return piece

    def close(self) -> None:
        if not self._lost:
            self._lost = True
            cast(Any, self.transport).abortConnection()
        if self._reader >= 0:
            os.close(self._reader)
            os.close(self._writer)
            self._reader = -1


class MemoryClient(Client):
    """The blocking client, with sockets in memory."""

    def __init__(
        self, world: World, nodes: str | Sequence[str], **options: Any
    ) -> None:
        self._world = world
        self._now = world.seconds
        super().__init__(nodes, **options)

    def _connect(self, node: NodeAddress, timeout_s: float) -> Any:
        if (node.ip, node.port) in self._world.dropped:
            self._world.wait(lambda: False, timeout_s)
            raise TimeoutError
        if not self._world.is_listening(node.ip, node.port):
            raise ConnectionRefusedError("Connection refused")
        end = MemorySocket(self._world)
        self._world.connect(node.ip, node.port, end)
        return end

    def _resolve(self, action: Resolve) -> list[str]:
        return self._world.hosts.get(action.host, [])

    def _in_background(self, work: Callable[[], None]) -> None:
        """Let the test decide when this runs."""
        self.background = work

    def _pause(self, seconds: float) -> None:
        self._world.wait(lambda: False, seconds)


class MemoryAsyncClient(AsyncClient):
    """The client for asyncio, on the clock of a world."""

    def __init__(
        self, world: World, nodes: str | Sequence[str], **options: Any
    ) -> None:
        self._now = world.seconds
        super().__init__(nodes, **options)


class MemoryLoop(asyncio.BaseEventLoop):
    """An event loop on the clock and the network of a world."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world
        self._selector = self

    def time(self) -> float:
        return self._world.seconds()

    def select(self, timeout: float | None) -> list[object]:
        """Let time pass until there is something to do."""
        ready: Sequence[object] = vars(self)["_ready"]
        if timeout is None or timeout > 0:
            # At least one step, else a timer that is due in between is never reached.
            limit_s = PATIENCE_S if timeout is None else max(timeout, STEP_S)
            self._world.wait(lambda: ready, limit_s)
        return []

    def _process_events(self, events: list[object]) -> None:
        assert not events

    def _write_to_self(self) -> None:
        """Do nothing, because ``select`` does not sleep."""

    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> Any:
        return [(0, 0, 0, "", (at, port)) for at in self._world.hosts.get(host, ())]

    async def create_connection(  # type: ignore[override]  # only what clients use
        self, factory: Any, *to: Any, **_: Any
    ) -> Any:
        endpoint = TCP4ClientEndpoint(self._world, to[0], to[1])
        made = endpoint.connect(Factory.forProtocol(lambda: Adapter(factory())))
        try:
            adapter = cast(Adapter, await made.asFuture(self))
        except Exception as error:
            raise ConnectionRefusedError(str(error)) from error
        return adapter, adapter.theirs


class Adapter(Protocol):
    """Twisted's protocol and asyncio's transport around an asyncio protocol."""

    def __init__(self, theirs: asyncio.Protocol) -> None:
        self.theirs = theirs

    def connectionMade(self) -> None:
        self.theirs.connection_made(cast(asyncio.Transport, self))

    def dataReceived(self, data: bytes) -> None:
        self.theirs.data_received(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.theirs.connection_lost(None)

    def get_extra_info(self, name: str) -> None:
        """Return None, as a connection without TLS does."""

    def pause_reading(self) -> None:
        cast(Any, self.transport).pauseProducing()

    def resume_reading(self) -> None:
        cast(Any, self.transport).resumeProducing()

    def write(self, data: bytes) -> None:
        cast(Any, self.transport).write(data)

    def abort(self) -> None:
        cast(Any, self.transport).abortConnection()


class InMemory:
    """Makes clients of one kind, and returns the results of their calls."""

    def __init__(self, world: World) -> None:
        self.world = world

    def connect(self, nodes: str | Sequence[str], **options: Any) -> Any:
        """Make a client."""
        return MemoryClient(self.world, nodes, **options)

    def wait(self, result: Any) -> Any:
        """Return the result of a call."""
        return result


class AsyncInMemory(InMemory):
    """For asyncio."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.loop = MemoryLoop(world)

    def connect(self, nodes: str | Sequence[str], **options: Any) -> Any:
        return MemoryAsyncClient(self.world, nodes, **options)

    def wait(self, result: Coroutine[Any, Any, Any]) -> Any:
        return self.loop.run_until_complete(result)


class TwistedInMemory(InMemory):
    """For Twisted."""

    def connect(self, nodes: str | Sequence[str], **options: Any) -> Any:
        return TwistedClient(nodes, reactor=self.world, **options)

    def wait(self, result: Deferred[Any] | Coroutine[Any, Any, Any]) -> Any:
        ended: list[Any] = []
        waiting: Deferred[Any] = ensureDeferred(result)
        waiting.addBoth(ended.append)
        assert self.world.wait(lambda: ended), "no result"
        if isinstance(ended[0], Failure):
            ended[0].raiseException()
        return ended[0]


@implementer(IAgentEndpointFactory)
class AgentInMemory(TwistedInMemory):
    """For Twisted, with an agent that has persistent connections."""

    def connect(self, nodes: str | Sequence[str], **options: Any) -> Any:
        pool = HTTPConnectionPool(self.world)
        agent = Agent.usingEndpointFactory(self.world, self, pool)
        return super().connect(nodes, agent=agent, **options)

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        """Dial the first address of a name that listens, and give up soon."""
        host, world = uri.host.decode(), self.world
        found = [at for at in world.hosts.get(host, ()) if world.is_listening(at, PORT)]
        return TCP4ClientEndpoint(world, [*found, host][0], uri.port, timeout=0.5)
