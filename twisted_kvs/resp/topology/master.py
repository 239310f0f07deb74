"""
Chooses the master that this node names to Sentinel and cluster clients.

Every node takes all commands, and forwards them to the primary.  Naming the primary as
the master saves clients that hop.

Invariant: this node names another node only if that node has just answered, and if the
client can be expected to reach it.  In doubt it names itself, which costs the client
only the hop.

Rule: R23, the primary.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import NamedTuple

from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred

from twisted_kvs.commands.replies import Pushed
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.sides import MAIN
from twisted_kvs.core.messages.peer import RedisAddress
from twisted_kvs.core.names import is_name, split_name
from twisted_kvs.limits.admission import PortState
from twisted_kvs.node_api import NodeApi
from twisted_kvs.resp.subscriptions.channels import Channels, Deliver

SERVICE = b"kvs"
"""The service name under which Sentinel clients ask for the master."""
SWITCH = b"+switch-master"
PROBE_TIMEOUT_S = 0.08
"""How long a query for the master waits for the primary.  Clients often allow a
Sentinel 0.1 s."""
PROBE_CACHE_S = 0.01
"""
How long the answer to a probe is cached for cluster clients.  Without a cache, PHP
clients would cause a probe in every web request.  The time is short because redis-py
asks just after its master has died, and does not ask again for a second.
"""
SILENCE_CACHE_S = 0.1
"""How long a peer that has missed a probe is not named to cluster clients."""
REPEAT_S = 3.0
"""
``+switch-master`` is repeated so long after a node has fallen silent.  That node may be
cut off, and has then named itself to the same subscribers, which obey the last message.
"""

Address = tuple[str, int]


class Destination(NamedTuple):
    """Another node that some clients may be sent to."""

    name: Name
    address: Address
    announced: bool


class Master:
    """Chooses the master that this node names to Sentinel and cluster clients."""

    def __init__(
        self, node: NodeApi, state: PortState, channels: Channels, own: RedisAddress
    ) -> None:
        """
        Announce ``own`` to the peers as this node's Redis address, until the node
        begins to shut down (drains).
        """
        self._node, self._state, self._channels = node, state, channels
        self.own = own
        self._probes: dict[Name, tuple[float, bool]] = {}
        """For each replica: until when its last probe is cached, and whether it
        answered."""
        self._is_publishing = False
        self._published: Destination | None = None
        self._present: set[tuple[Name, bool]] = set()
        self._node_has_gone = False
        """Whether ``+switch-master`` is yet to be published for a node that has
        gone."""
        self._repeats_at = math.inf
        self.has_cluster_clients = False
        """Whether a cluster client has asked this node or a peer for the master."""
        node.peers.announce(
            lambda: None if state.draining or node.why_closed() else self.own
        )

    def obstacle(self) -> str | None:
        """Return why this node cannot be the master, such as a drain; else None."""
        return self._node.obstacle(draining=self._state.draining)

    async def find(self, reached: Address) -> tuple[Name, Address] | None:
        """
        Return the master and its address, within ``PROBE_TIMEOUT_S``.

        :param reached: the local address of the client's connection.
        :returns: None if this node is not ready, or drains and knows no successor.
        """
        if self._node.obstacle(draining=False):
            return None
        primary = self._primary()
        if primary is not None and self._is_reachable(primary, reached):
            primary = await self._if_alive(primary, PROBE_TIMEOUT_S)
        master = self._answer(primary, reached)
        return None if master[0] == self._node.me and self.obstacle() else master

    async def shard(self, reached: Address) -> dict[Name, Address]:
        """
        Return the nodes that a cluster client may use, the master first.

        Such a client keeps its master until the master fails, and may compare the
        answers of several nodes.  So the next replica in failover order replaces a
        silent master.
        """
        node = self._node
        if not self.own.has_cluster_clients:
            self.own = replace(self.own, has_cluster_clients=True)
            self.has_cluster_clients = True
        master, silent = node.me, set()
        for name in node.primary_order.of(node.members.sites.own).queue():
            if name == node.me:
                break
            if name in self._usable_nodes(reached):
                if not await self._has_answered(name):
                    silent.add(name)
                # Check again: its answer may say that it drains, or was removed.
                elif name in self._usable_nodes(reached):
                    master = name
                    break
        usable = self._usable_nodes(reached)
        order = [master, *sorted(usable)]
        return {name: usable[name] for name in order if name not in silent}

    def _usable_nodes(self, reached: Address) -> dict[Name, Address]:
        """Return this node, and the running members that its client may be sent to."""
        members = self._node.members
        usable = {self._node.me: self.address(reached)}
        for name in members.alive() & members.peers:
            other = self._destination(name)
            if other is not None and self._is_reachable(other, reached):
                usable[name] = other.address
        return usable

    async def _has_answered(self, peer: Name) -> bool:
        """Return whether a peer has answered a probe within ``PROBE_CACHE_S``."""
        now = self._node.runtime.now
        until, answered = self._probes.get(peer, (0.0, False))
        if now() >= until:
            answered = await self._node.peers.probe(peer, PROBE_TIMEOUT_S)
            self._probes = {n: x for n, x in self._probes.items() if x[0] > now()}
            cache_s = PROBE_CACHE_S if answered else SILENCE_CACHE_S
            self._probes[peer] = now() + cache_s, answered
        return answered

    def _answer(
        self, primary: Destination | None, reached: Address
    ) -> tuple[Name, Address]:
        if primary is not None and self._is_reachable(primary, reached):
            return primary.name, primary.address
        return self._node.me, self.address(reached)

    def address(self, reached: Address) -> Address:
        """
        Return the address that a client is told: the configured one, else ``reached``.
        """
        if self.own.announced and self.own.name is not None:
            return split_name(self.own.name)
        return _unmapped(reached)

    def _is_reachable(self, other: Destination, reached: Address) -> bool:
        """Whether a client that has reached this node can also reach ``other``."""
        own = self.own
        if other.announced:
            return True
        # A node that announces an address has clients outside of the nodes' network.
        if own.announced or own.name is None:
            return False
        return _unmapped(reached) == split_name(own.name)

    def _primary(self) -> Destination | None:
        """Return the primary and its address; None if this node names itself."""
        node = self._node
        queue = node.primary_order.of(node.members.sites.own).queue()
        # A primary that drains may keep its role for a while; name its successor.
        if queue and (
            self._state.draining
            if queue[0] == node.me
            else node.peers.redis_address(queue[0]) is None
        ):
            del queue[0]
        return self._destination(queue[0]) if queue else None

    def _destination(self, name: Name) -> Destination | None:
        """
        Return another member's last known Redis address; None if it is at another site,
        has no usable address, or differs from this node in its use of TLS.
        """
        node, own = self._node, self.own
        if name == node.me or not node.members.sites.is_local(name):
            return None
        other = node.peers.redis_address(name)
        if other is None or other.name is None or not is_name(other.name):
            return None
        if (own.plain and not other.plain) or (own.tls and not other.tls):
            return None
        return Destination(name, split_name(other.name), other.announced)

    async def _if_alive(
        self, primary: Destination, limit_s: float
    ) -> Destination | None:
        """
        Return the primary if it answers a probe in time and is still the primary.

        The probe is needed because a node is believed dead only after seconds, but its
        clients ask at once.
        """
        answered = await self._node.peers.probe(primary.name, limit_s)
        return primary if answered and primary == self._primary() else None

    def check(self, clients: Callable[[], Mapping[Deliver, Address]]) -> None:
        """
        Publish ``+switch-master`` if the master has changed or a node has gone; call it
        every second.

        :param clients: returns the local address of each client's connection.
        """
        members, peers = self._node.members, self._node.peers
        alive = members.alive() & members.peers
        present = {(name, False) for name in alive}
        present |= {(name, True) for name in alive if peers.redis_address(name)}
        # Publish when any node has gone: it may have named itself as master, and cannot
        # tell its clients.
        self._node_has_gone |= not self._present <= present
        side, now = self._node.side, self._node.runtime.now()
        if any(name not in alive for name, _ in self._present):
            self._repeats_at = now + REPEAT_S
        elif now >= self._repeats_at:
            self._repeats_at = math.inf
            is_cut = any(map(side.may_run, members.peers - alive))
            self._node_has_gone |= is_cut and side.rank == MAIN
        self._present = present
        addresses = filter(None, map(peers.redis_address, alive))
        self.has_cluster_clients |= any(one.has_cluster_clients for one in addresses)
        if not self._channels:
            self._published, self._node_has_gone = self._primary(), False
        elif not self._is_publishing:
            self._is_publishing = True
            ensureDeferred(self._publish(clients))

    async def _publish(self, clients: Callable[[], Mapping[Deliver, Address]]) -> None:
        primary = self._primary()
        if primary is not None:
            # Wait longer for this probe.  A slow answer would cause a needless
            # ``+switch-master``, and some clients reconnect at each such message.
            primary = await self._if_alive(primary, self._node.settings.probe_after_s)
        self._is_publishing = False
        if self.obstacle() or (primary == self._published and not self._node_has_gone):
            return
        published, node_has_gone = self._published, self._node_has_gone
        reached = clients()
        self._published, self._node_has_gone = primary, False
        for deliver, beginning in self._channels.listeners(SWITCH):
            if deliver in reached:
                _, old = self._answer(published, reached[deliver])
                _, new = self._answer(primary, reached[deliver])
                if node_has_gone or old != new:
                    words = [str(word).encode() for word in (*old, *new)]
                    deliver(Pushed([*beginning, b" ".join([SERVICE, *words])]))


def _unmapped(address: Address) -> Address:
    """Turn an IPv4-mapped IPv6 address into the IPv4 address; keep any other."""
    host, port = address
    return host.removeprefix("::ffff:") if "." in host else host, port
