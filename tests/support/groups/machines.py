"""Whole machines with groups, as ``twistd kvs`` builds them, on a network in memory."""

from __future__ import annotations

import json
from functools import partial
from itertools import combinations, count
from typing import Any, NamedTuple, cast

from twisted.application import strports
from twisted.internet.protocol import Factory, Protocol
from twisted.trial.unittest import SynchronousTestCase

from tests.support.memory_network import MemoryNetwork, MemoryTransport
from tests.support.startup import configured
from twisted_kvs.groups.connections import GroupConnections
from twisted_kvs.groups.processes.child import GroupProcess
from twisted_kvs.groups.processes.layout import lay_out
from twisted_kvs.slots import SlotRange
from twisted_kvs.tap import INodeReactor, node_service

PORT, REDIS_PORT = 7000, 6379


def key_in(group: int, groups: int, stem: str = "k") -> str:
    """Return a key of a group."""
    return next(
        key for n in count() if SlotRange(group, groups).has(key := f"{stem}{n}")
    )


class ListeningNetwork(MemoryNetwork):
    """Lets the services of a node listen."""

    def listenTCP(self, *args: Any, **kwargs: Any) -> Any:
        (port, factory), host = args, kwargs["interface"]
        self.listen(host, port, factory)
        return _Listening(partial(self.stop, host, port))

    def callFromThread(self, *args: Any) -> None:
        self.callLater(0, *args)


class _Listening(NamedTuple):
    stopListening: Any


class Reply(NamedTuple):
    """An answer in HTTP."""

    status: int
    headers: dict[str, str]
    """By name in lower case."""
    body: bytes

    @property
    def fields(self) -> Any:
        return json.loads(self.body)

    @property
    def lines(self) -> list[Any]:
        return [json.loads(line) for line in self.body.splitlines()]

    @property
    def payload(self) -> str:
        return self.headers.get("kvs-causal-payload", "")


class Collector(Protocol):
    """Keeps what arrives."""

    transport: Any
    data = b""
    is_closed = False

    def dataReceived(self, data: bytes) -> None:
        self.data += data

    def connectionLost(self, reason: object = None) -> None:
        self.is_closed = True

    @property
    def reply(self) -> Reply:
        """What has arrived of an answer in HTTP."""
        head, _, body = self.data.partition(b"\r\n\r\n")
        first, *lines = head.decode().split("\r\n")
        pairs = [line.partition(": ") for line in lines]
        return Reply(int(first.split()[1]), {n.lower(): v for n, _, v in pairs}, body)


class Machine:
    """The processes of one machine; that of group 0 gets all of the public port."""

    def __init__(self, network: ListeningNetwork, host: str, **settings: str) -> None:
        self.network, self.host, self.name = network, host, f"{host}:{PORT}"
        reactor = cast(INodeReactor, network)
        machine = configured(
            IPPORT=self.name,
            KVS_DATA_DIR="",
            KVS_DRAIN_S="0",
            KVS_LISTEN=self.name,
            KVS_REDIS_LISTEN=f"{host}:{REDIS_PORT}",
            **settings,
        )
        self.connections: list[GroupConnections] = []
        self.ends: dict[tuple[int, int], MemoryTransport] = {}
        """Of the connection from one group to another."""
        self.services = []
        if machine.groups == 1:
            self.services.append(node_service(machine, reactor))
        else:
            for configuration, slot_range, http, *_ in lay_out(machine, reactor):
                self.connections.append(GroupConnections(network, slot_range))
                at = f"tcp:{PORT + 100 * slot_range.number}:interface={http.interface}"
                listen = partial(strports.service, at, reactor=reactor)
                group = GroupProcess(self.connections[-1], listen)
                self.services.append(node_service(configuration, reactor, group=group))
        for service in self.services:
            service.startService()
        for a, b in combinations(range(len(self.connections)), 2):
            far = Factory.forProtocol(
                partial(self.connections[b].by_group.__getitem__, a)
            )
            network.listen("group", 0, far)
            self.ends[a, b] = network.connect(
                "group", 0, self.connections[a].by_group[b]
            )
            self.ends[b, a] = self.ends[a, b].other
        network.flush()

    def stop(self) -> None:
        stopped = [service.stopService() for service in self.services]
        self.services = []
        while not all(one.called for one in stopped):
            self.network.advance(0.1)

    def connect(self, port: int) -> Collector:
        client = Collector()
        self.network.connect(self.host, port, client)
        return client

    def send(
        self,
        method: str,
        path: str,
        body: object = b"",
        *,
        group: int | None = None,
        **headers: str,
    ) -> Collector:
        """
        Send a request, and let everything happen that takes no time.

        :param body: bytes, or what is sent as JSON.
        :param group: to whose own port; None: to the public port.
        :param headers: with underscores for hyphens.
        """
        if not isinstance(body, bytes):
            body = json.dumps(body).encode()
            headers = {"Content_Type": "application/json", **headers}
        headers["Content_Length"] = str(len(body))
        lines = "".join(f"{n.replace('_', '-')}: {v}\r\n" for n, v in headers.items())
        client = self.connect(PORT if group is None else PORT + 1 + group)
        client.transport.write(
            f"{method} {path} HTTP/1.0\r\n{lines}\r\n".encode() + body
        )
        self.network.flush()
        return client

    def ask(self, method: str, path: str, body: object = b"", **more: Any) -> Reply:
        """Like ``send``, but wait for the answer."""
        client = self.send(method, path, body, **more)
        for _ in range(3000):
            if client.is_closed:
                return client.reply
            self.network.advance(0.02)
        raise AssertionError(f"no answer to {method} {path}: {client.data!r}")

    def put(self, key: str, value: object = "v", payload: str = "") -> Reply:
        return self.ask(
            "PUT", f"/kv-store/{key}", {"val": value, "causal_payload": payload}
        )

    def get(self, key: str, payload: str = "") -> Reply:
        return self.ask("GET", f"/kv-store/{key}", KVS_Causal_Payload=payload)


class MachinesCase(SynchronousTestCase):
    """A test with machines in memory."""

    def setUp(self) -> None:
        self.network = ListeningNetwork()
        self._hosts = count(1)

    def machine(self, groups: int, host: str = "", **settings: str) -> Machine:
        """Start a machine, by default on the next address."""
        host = host or f"10.0.0.{next(self._hosts)}"
        machine = Machine(self.network, host, KVS_GROUPS=str(groups), **settings)
        self.addCleanup(machine.stop)
        return machine

    def cluster(self, size: int, groups: int, k: int, **settings: str) -> list[Machine]:
        """Start machines that know each other, and let them catch up."""
        view = ",".join(f"10.0.0.{1 + n}:{PORT}" for n in range(size))
        machines = [
            self.machine(groups, K=str(k), VIEW=view, **settings) for _ in range(size)
        ]
        self.network.advance(1.5)
        return machines


def silence(machine: Machine, group: int, *, silent: bool = True) -> None:
    """Let the process of a group hear nothing from its siblings."""
    for (_, to), end in machine.ends.items():
        if to == group:
            end.frozen = silent
