"""A cluster as one end of a link: its nodes, with their ports and Redis clients."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from twisted.internet import task

from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.codec import Codec
from twisted_kvs.limits.admission import PortState
from twisted_kvs.links.node_links import NodeLinks
from twisted_kvs.node import Node
from twisted_kvs.peers.envelope import Signer
from twisted_kvs.peers.gate import PeerGate
from twisted_kvs.resp.port import RedisPort
from twisted_kvs.service.group_counts import GroupCounts
from twisted_kvs.service.turns import TurnProbe
from twisted_kvs.slots import WHOLE
from twisted_kvs.web.operators.activity_api import ActivityApi
from twisted_kvs.web.port.http_port import HttpPort

from .cluster import SECRETS, SimulatedCluster
from .redis_client import RefusedCommand, SimulatedRedisClient


@contextmanager
def cooperating(clock: task.Clock) -> Iterator[None]:
    """Let Twisted's global cooperator, which writes HTTP bodies, use this clock."""
    before = task._theCooperator
    later: Any = partial(clock.callLater, 0)
    task._theCooperator = task.Cooperator(lambda: lambda: True, later)
    try:
        yield
    finally:
        task._theCooperator = before


class End:
    """A shop or a head office."""

    def __init__(self, machines: SimulatedCluster, names: list[Name]) -> None:
        self.machines, self.names = machines, names
        self._clients: dict[Node, SimulatedRedisClient] = {}
        self._links: dict[Node, NodeLinks] = {}
        self._ports: dict[Node, HttpPort] = {}

    def runs(self, node: Node) -> bool:
        return self.machines.process(node) is not None

    def is_awake(self, node: Node) -> bool:
        """Whether a node runs, and is neither suspended nor busy."""
        process = self.machines.process(node)
        return bool(process and process.paused_at is None and not process.busy_until)

    def deliver(self, node: Node, arrive: Callable[[], None]) -> None:
        """Call ``arrive`` now; if the node is suspended, when it resumes."""
        if not self.machines.network.queue_if_suspended(node.runtime.boot_id, arrive):
            arrive()

    def nodes(self) -> list[Node]:
        """Return the running nodes, the primaries first."""
        found = [self.machines.nodes.get(name) for name in self.names]
        return sorted(filter(None, found), key=lambda n: not n.primary_order.is_primary)

    def primaries(self) -> list[Node]:
        """Return the primaries that serve clients."""
        found = [node for node in self.nodes() if node.primary_order.is_primary]
        return [node for node in found if not node.obstacle(draining=False)]

    def is_calm(self) -> bool:
        """Whether all nodes serve, have the same writes, and agree on the primary."""
        first, *others = nodes = self.nodes()
        return (
            len(self.primaries()) == 1
            and not any(node.obstacle(draining=False) for node in nodes)
            and all(n.replica.durable.vv == first.replica.durable.vv for n in others)
        )

    def client(self, node: Node | None = None) -> SimulatedRedisClient:
        node = node or self.nodes()[0]
        if node not in self._clients or self._clients[node].closed:
            port = RedisPort(node, state=PortState(node.settings, node.runtime.clock))
            self._clients[node] = SimulatedRedisClient(self.machines, port)
        return self._clients[node]

    def __call__(self, *words: str | bytes | int, at: Node | None = None) -> Any:
        """Run a Redis command, by default at the primary; raise its error."""
        reply = self.client(at).ask(*words, limit_s=70)
        if isinstance(reply, RefusedCommand):
            raise reply
        return reply

    def links(self, node: Node | None = None) -> NodeLinks:
        node = node or self.nodes()[0]
        if node not in self._links:
            self._links[node] = NodeLinks(node, None)
        return self._links[node]

    def http_port(self, node: Node) -> HttpPort:
        # Import it late, since Klein installs a reactor.
        from twisted_kvs.web.root import make_port

        if node not in self._ports:
            clock = node.runtime.clock
            signer = Signer(me=node.me, boot_id=1, keys=SECRETS.peer_keys)
            self._ports[node] = make_port(
                node,
                gate=PeerGate(signer=signer, codec=Codec(), clock=clock),
                traffic=(),
                turns=TurnProbe(clock),
                activity=ActivityApi(node),
                counts=GroupCounts(WHOLE, clock, _no_groups),
                links=self.links(node),
            )
        return self._ports[node]

    def contents(self, prefix: str, skipped: str = "") -> dict[bytes, Any]:
        """
        Return type, value and expiry of the keys with a prefix, without it.

        :param skipped: what follows the prefix in the keys that are left out.
        """
        reads: dict[str, Callable[[bytes], object]] = {
            "string": lambda key: self("GET", key),
            "hash": lambda key: dict(
                zip(*[iter(self("HGETALL", key))] * 2, strict=True)
            ),
            "set": lambda key: sorted(self("SMEMBERS", key)),
            "zset": lambda key: self("ZRANGE", key, 0, -1, "WITHSCORES"),
            "list": lambda key: self("LRANGE", key, 0, -1),
            "stream": lambda key: self("XRANGE", key, "-", "+"),
        }
        found = {}
        for key in self("KEYS", f"{prefix}*"):
            if skipped and key.startswith(f"{prefix}{skipped}".encode()):
                continue
            if (kind := self("TYPE", key)) != "none":
                value = kind, reads[kind](key), self("PEXPIRETIME", key)
                found[key[len(prefix) :]] = value
        return dict(found)

    def queue(self, name: str) -> list[bytes]:
        """Return the elements of a list, the oldest first."""
        return list(reversed(self("LRANGE", name, 0, -1)))


async def _no_groups(member: Name) -> None:
    return None
