"""
What a node's ports need to know of other nodes: addresses for clients of Sentinel and
Redis Cluster, and copies of writes for ``WAIT``.  It also tells them of subscribers.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define
from twisted.internet.defer import (
    CancelledError,
    Deferred,
    DeferredList,
    ensureDeferred,
)
from twisted.internet.task import deferLater

from twisted_kvs.cluster.listeners import EventListeners
from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.sites import ANSWER_TRIPS
from twisted_kvs.core.causality import Name, VersionVector, join, leq, own_writes
from twisted_kvs.core.messages.peer import Hello, RedisAddress
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.gossip.running import Exchanges
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.messaging.probes import Probes
from twisted_kvs.replication.pushes.sender import Pushes
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime

POLL_S, POLL_MAX_S = 0.002, 0.05
"""The first and the longest pause between two checks whether enough replicas have the
writes that ``WAIT`` waits for."""


@define(eq=False, repr=False, slots=False)
class Peers:
    """Answers the questions of ports about the other members of the cluster."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica
    _messenger: Messenger
    _probes: Probes
    _pushes: Pushes
    _exchanges: Exchanges
    listeners: EventListeners

    def __attrs_post_init__(self) -> None:
        self.announce = self._messenger.announce
        """Tell peers where this node takes Redis clients."""

    async def probe(self, peer: Name, limit_s: float) -> bool:
        """
        Return whether a peer answers a probe in time; False at once if it is too far
        away.
        """
        is_near = self._members.sites.delay_s(peer) < limit_s
        return is_near and await self._probes.answers(peer, limit_s)

    async def announce_listener(self) -> None:
        """
        Announce a subscriber of keyspace notifications to the live members, and wait
        for their answers.  A member that is silent learns it by gossip.
        """
        members, runtime = self._members, self._runtime
        self.listeners.set_here(listens=True)
        peers = sorted(members.alive() & members.peers)
        hello = Hello(self._messenger.header())
        # Do not share a probe that is under way: it has the old header.
        probes = [ensureDeferred(self._probes.ask(peer, hello)) for peer in peers]
        delay_s = max(map(members.sites.delay_s, peers), default=0.0)
        limit: Deferred[None] = deferLater(
            runtime.clock, runtime.settings.request_s + ANSWER_TRIPS * delay_s
        )
        DeferredList(probes).addCallback(lambda _: limit.cancel())
        await limit.addErrback(lambda failure: failure.trap(CancelledError))

    def redis_address(self, peer: Name) -> RedisAddress | None:
        """Return where a peer takes Redis clients; None if it announces no address."""
        return self._replica_set.of(peer).redis

    def boot_id(self, name: Name) -> int:
        """Return the random id of a member's process, as last heard of."""
        runtime = self._runtime
        return (runtime if name == runtime.me else self._members.peer(name)).boot_id

    async def wait_for_copies(
        self,
        written: VersionVector,
        wanted: int,
        *,
        limit_s: float,
        client_left: Callable[[], bool],
    ) -> int:
        """
        Wait, for Redis' ``WAIT``, until enough replicas have this node's durable writes
        and those of ``written``.

        :param written: a version vector of further writes, which any node may have
            made.
        :returns: the number of replicas that have the writes, minus one.  It is below
            ``wanted`` if the time is up or the client has left.
        """
        runtime, replica_set = self._runtime, self._replica_set
        now, me = runtime.now, runtime.me
        until, pause_s = now() + limit_s, POLL_S
        own = own_writes(self._replica.durable.vv, me)
        vector = join(own, written)
        while True:
            replicas = self._members.replicas()
            behind = [n for n in replicas if not leq(vector, replica_set.vv_of(n))]
            copies = max(len(replicas) - len(behind) - 1, 0)
            if copies >= wanted or now() >= until or client_left():
                return copies
            self._pushes.flush()
            # Ask by gossip: replicas confirm writes only to the node that made them.
            for name in behind if vector != own else ():
                if name != me and name not in self._exchanges.under_way:
                    self._exchanges.start(name)
            await deferLater(runtime.clock, max(0, min(pause_s, until - now())))
            pause_s = min(2 * pause_s, POLL_MAX_S)
