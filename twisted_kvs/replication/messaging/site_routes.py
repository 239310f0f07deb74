"""
Saves bandwidth on the network between sites.

Two sites are cut apart, and one of them writes 80 values of 20 kB.  After the heal,
each replica of the other site would fetch these 1.6 MB for itself, over the slow line.
So a node needs its site's ``SiteFetchLock`` to fetch a delta (a batch of missing
writes) of more than ``SMALL_BYTES`` from another site.  With the lock, it first pulls
from its own site, and only the rest over the line.  So the values cross the line once.
A fixed node for this job would not do, because it may be the one that cannot reach the
other site.

Idle nodes would also gossip across the line twice a second, only to find nothing new.
So sites that know each other's present state count as idle (``IdleRemotePeers``).  They
gossip only as often as the failure detector needs, through one node each, their
gateways, which pass the signs of life on.  A line then carries less than 2 kB/s.

Neither measure is needed for safety: if one fails, more bytes cross the line.

``Pulls`` takes the lock, and ``GossipRounds`` calls ``thin_out`` and ``detours`` in
each round.

The cases are ``test_once`` and ``test_traffic`` in
``replication/test_site_links.py``.  All cases:
``docs/internals/protocol/replication.md``.

Rules: R12, stable; R41, links between sites.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from attrs import define
from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred, gatherResults
from twisted.internet.task import deferLater

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name, join, leq
from twisted_kvs.core.messages.peer import Delta, Hello, Standing
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime

from .messenger import Messenger
from .probes import Probes

SMALL_BYTES = 16 * 1024
"""A larger delta is sent between sites only while its receiver holds the lock."""
ENTRY_BYTES = 64
"""The rough size of a version without key and value, or of a request's record."""
PART_SCALE = 4
"""Between sites, the parts of a delta are this many times as large, because the
connection is unused for a round trip after each part."""
LOCK_RETRY_S = 0.1
"""How often a node asks its site again for the lock."""
HEARTBEAT = 0.25
"""The gateways of idle sites gossip again once this fraction of ``dead_after_s`` has
passed."""
SITE_SILENT, MEMBER_SILENT = 0.55, 0.7
"""A node gossips with all members of an idle site at once if all of them have been
silent for ``SITE_SILENT`` times ``dead_after_s``, or any member for ``MEMBER_SILENT``
times that.  The fractions allow for the delay of signs of life, which two gateways
relay."""
REFRESH_S = 25.0
"""An idle replica gossips with each member at another site this often: before
their connection is closed as unused, since a TLS handshake costs more than gossip."""


def crosses_sites(members: Members, peer: Name) -> bool:
    """Whether this node and a peer both name a site, and not the same one."""
    sites = members.sites
    return bool(sites.own and sites.of(peer)) and sites.is_remote(peer)


def is_small(delta: Delta) -> bool:
    """Whether a delta may be sent between sites without the lock."""
    size = sum([len(v.key) + len(v.value or b"") for v in delta.versions])
    entries = len(delta.versions) + len(delta.executed)
    size += sum([len(key) for record in delta.events for key, _ in record.events])
    return size + entries * ENTRY_BYTES <= SMALL_BYTES


def neighbours(members: Members) -> list[Name]:
    """List the other live members of this node's site that answer it."""
    return [
        name
        for name in sorted(members.alive() & members.peers)
        if members.sites.is_local(name) and members.peer(name).failed_since is None
    ]


def detours(members: Members) -> list[Name]:
    """
    List the members to gossip with in every round while the connection to a live member
    at another site fails.  Its signs of life must then arrive in time by way of up to
    two other nodes.
    """
    remote = [name for name in sorted(members.alive()) if crosses_sites(members, name)]
    reachable = [name for name in remote if members.peer(name).failed_since is None]
    if reachable == remote:
        return []
    one_per_site = {members.sites.of(name): name for name in reachable}
    return [*one_per_site.values(), *neighbours(members)]


class SiteFetchLock:
    """Mutual exclusion within a site for fetching a large delta from another site."""

    def __init__(
        self, runtime: Runtime, members: Members, messenger: Messenger
    ) -> None:
        self._runtime, self._members, self._messenger = runtime, members, messenger
        self._probes = Probes(runtime, messenger)
        self._is_asking = self._has_yielded = self._is_held = False

    async def take(self) -> bool:
        """
        Wait up to ``gossip_progress_s`` for the lock; return whether this node has it.
        """
        runtime = self._runtime
        until = runtime.now() + runtime.settings.gossip_progress_s
        while self._is_asking or self._is_held or not await self._ask():
            if runtime.now() >= until:
                return False
            await deferLater(runtime.clock, LOCK_RETRY_S)
        return True

    async def _ask(self) -> bool:
        hello = Hello(self._messenger.header(), fetches=True)
        near = neighbours(self._members)
        self._is_asking, self._has_yielded = True, False
        try:
            answers = await gatherResults(
                [ensureDeferred(self._probes.ask(n, hello)) for n in near]
            )
        finally:
            self._is_asking = False
        self._is_held = not (self._has_yielded or any(a and a.objects for a in answers))
        return self._is_held

    def release(self) -> None:
        self._is_held = False

    def objects(self, asker: Name) -> bool:
        """
        Whether to refuse ``asker`` the lock: this node has it, or is asking for it too
        and has not yielded to a node whose name sorts first.
        """
        self._has_yielded |= asker < self._members.me
        return self._is_held or (self._is_asking and not self._has_yielded)


class _LastExchange(NamedTuple):
    """When a successful gossip exchange began, and the peer's digest in it."""

    at: float = -math.inf
    digest: bytes = b""


@define(eq=False, repr=False, slots=False)
class IdleRemotePeers:
    """Thins out gossip with other sites while there is nothing to exchange."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica
    _messenger: Messenger

    def __attrs_post_init__(self) -> None:
        self._state: object = None
        self._changed_at = math.inf
        self._latest: dict[Name, _LastExchange] = {}

    def exchanged(self, peer: Name, began_at: float, digest: bytes) -> None:
        """Record a successful exchange that this node has started."""
        if crosses_sites(self._members, peer):
            self._latest[peer] = _LastExchange(began_at, digest)

    def has_no_news(self, peer: Name, digest: bytes) -> bool:
        """
        Whether neither an idle peer nor this node has changed since their exchange.
        """
        return peer in self._idle_peers() and self._latest[peer].digest == digest

    def to_inform(self, peer: Name) -> list[Name]:
        """
        List the members of this site that get an idle peer's signs of life at once.

        They cannot wait for the next round: by then the signs may be so old that the
        members would probe the other site themselves.
        """
        is_idle = peer in self._latest and peer in self._idle_peers()
        return neighbours(self._members) if is_idle else []

    def thin_out(self, targets: list[Name]) -> list[Name]:
        """
        Return the peers to gossip with in this round: the targets that are not idle,
        and the idle peers that the failure detector needs to hear from now.
        """
        idle, sites = self._idle_peers(), self._members.sites
        chosen = [name for name in targets if name not in idle]
        for site in sorted({sites.of(name) or "" for name in idle}):
            chosen += self._due_peers([n for n in idle if sites.of(n) == site])
        return chosen

    def _due_peers(self, peers: list[Name]) -> list[Name]:
        """
        List the members to gossip with so that two idle sites hear of each other.

        After too long a silence, these are all ``peers``.  Otherwise a replica lists
        those whose connection is due for a refresh.  A gateway, the first member of its
        site in view order, adds its own neighbours, to pass on the signs of life.  The
        earlier of the two gateways also calls the other when a heartbeat is due.

        :param peers: the idle members of the other site, in view order.
        """
        members, now = self._members, self._runtime.now()
        dead_after_s = self._runtime.settings.dead_after_s
        silent_s = [members.liveness.last_heard_s(n, now) or 0.0 for n in peers]
        site_is_silent = min(silent_s) >= dead_after_s * SITE_SILENT
        if site_is_silent or max(silent_s) >= dead_after_s * MEMBER_SILENT:
            return peers
        ages_s = {name: now - self._latest[name].at for name in peers}
        due = [n for n in peers if members.is_replica and ages_s[n] >= REFRESH_S]
        near, rank = neighbours(members), members.view.order.index
        if all(rank(members.me) < rank(name) for name in near):
            # This node is its site's gateway, and passes on the signs of life.
            is_caller = rank(members.me) < rank(peers[0]) and not due
            if is_caller and min(ages_s.values()) >= dead_after_s * HEARTBEAT:
                due.append(peers[0])
            due += near
        return due

    def _idle_peers(self) -> list[Name]:
        """List the live members at other sites that know this node's present state."""
        members = self._members
        if not self._latest or members.removed:
            return []
        self._note_changes()
        # Give news the time to reach all members, and to change their reports.
        since = self._changed_at + self._runtime.settings.probe_after_s
        return [
            name
            for name in members.view.order
            if self._latest.get(name, _LastExchange()).at >= since
        ]

    def _note_changes(self) -> None:
        members, replica = self._members, self._replica
        header = replace(
            self._messenger.header(), lamport=0, ages_ms={}, wall_us=0, uptime_ms=0
        )
        live = members.alive() & members.peers
        state = header, replica.reported_clock, live, members.last_loss
        known = join(replica.durable.clock, *[self._replica_set.of(n).vv for n in live])
        is_behind = members.is_replica and not (
            header.standing is Standing.SERVING and leq(known, replica.durable.vv)
        )
        # Do not go idle while a connection is broken: the member behind it is heard of
        # only through the gossip of other members.
        has_failures = any(members.peer(name).failed_since is not None for name in live)
        has_failures |= any(
            members.me in self._replica_set.of(n).undiallable for n in live
        )
        if state != self._state or is_behind or has_failures or members.leaving():
            self._state, self._changed_at = state, self._runtime.now()
            self._latest.clear()
