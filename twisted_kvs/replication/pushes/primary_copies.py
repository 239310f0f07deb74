"""
Lets a write wait until the primary has it, so that no later decision misses it.

Any replica takes a plain write, and one more copy is enough to make it durable.  But
the primary decides conditions and runs Redis commands on its own store::

    PUT k new              at node 1; node 2 confirms first, and the client gets 200
    PUT k x, If-Match: <the old ETag>    the primary still has the old value: 200

So the first request also waits for the primary.  It must not depend on the primary,
however, and gives up after ``primary_copy_s``.  From then on, writes do not wait for
that primary until it confirms one again.

The primary does not notice when a member gives up.  So a member promises, with each
answer to a pull of the primary, that it will not give up for the next
``primary_copy_s``: a lease.  Until the lease ends, the primary has every write that the
member has finished.  ``requests/freshness/finished_writes.py`` relies on that.

``PendingAcks`` calls ``wait``, and ``Pushes`` reports the answers of peers.  The cases
are in ``protocol/test_finished_writes.py``.

Rules: R3, write; R23, the primary.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass, field

from attrs import define
from twisted.internet.defer import Deferred

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Dot, Name, VersionVector, covers
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.timer import Timer

TRIPS = 3
"""The round trips that a far primary adds to the wait: the answer to the push that is
under way, the next push, and a new connection."""


@dataclass(slots=True, eq=False)
class CopyWait:
    """A write that waits for primaries."""

    dot: Dot
    until: dict[Name, float]
    """The nodes that have yet to confirm the write, and how long each may take."""
    ended: Deferred[None] = field(default_factory=Deferred)


@define(eq=False, repr=False, slots=False)
class PrimaryCopies:
    """The writes of this node that wait for the primary, and the leases for that."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _primary_order: PrimaryOrder

    def __attrs_post_init__(self) -> None:
        self._settings = self._runtime.settings
        self._waits: list[CopyWait] = []
        self._leases: dict[Name, float] = {}
        """When the lease of each primary ends.  A lease outlasts a failover: its holder
        may be on the other side of a partition."""
        self._overdue: set[Name] = set()
        """The primaries that let a write wait in vain, and confirmed none since."""
        self._timer, self._expires_at = Timer(self._runtime.clock), math.inf
        """One timer for all writes; ``_expires_at`` says when it fires."""

    def site_primary(self) -> Name | None:
        """Return the primary of this node's site, unless writes do not wait for it."""
        return self._awaited(self._members.sites.own)

    def _awaited(self, site: str) -> Name | None:
        name, members = self._primary_order.of(site).first, self._members
        if name is None or name == members.me or name in self._overdue:
            return None
        is_on = self._settings.write_copies > 1 and not members.sites.is_solitary
        return name if is_on and not members.skipped(name) else None

    def grant_lease(self, asker: Name) -> bool:
        """
        Promise a peer that writes wait for it, if it is the primary; return whether so.
        Call this in the turn in which the peer's delta is read.
        """
        if self._settings.redis_local or asker != self._awaited(""):
            return False
        self._leases[asker] = self._runtime.now() + self._settings.primary_copy_s
        return True

    @property
    def is_needless(self) -> bool:
        """Whether no write of this node has a primary to wait for."""
        return not self._leases and self._primary_order.first == self._members.me

    def wait(self, dot: Dot, *, is_local: bool, until: float) -> CopyWait | None:
        """
        Begin the wait of a write that is on this node's disk; None if it needs none.

        :param is_local: whether only the primary of this node's site orders its keys.
        :param until: when its client needs the answer.
        """
        now, sites = self._runtime.now(), self._members.sites
        if self._leases:
            self._leases = {n: at for n, at in self._leases.items() if at > now}
        limits = {} if is_local else dict(self._leases)
        if primary := self._awaited(sites.own if is_local else ""):
            wait_s = self._settings.primary_copy_s + TRIPS * sites.delay_s(primary)
            limits[primary] = now + wait_s
        limits = {
            name: min(at, until)
            for name, at in limits.items()
            if not covers(self._replica_set.of(name).vv, dot)
        }
        if not limits or until <= now:
            return None
        self._waits.append(wait := CopyWait(dot, limits))
        self._expire_at(min(limits.values()))
        return wait

    def confirmed(self, peer: Name, vv: VersionVector) -> None:
        """Record that a peer has stored all writes of a push, and so has ``vv``."""
        self._overdue.discard(peer)
        if self._waits:
            for wait in self._waits:
                if covers(vv, wait.dot):
                    wait.until.pop(peer, None)
            self._end_waits()

    def failed(self, peer: Name) -> None:
        """Wait no longer than its lease for a peer to which a push has failed."""
        lease_end = self._leases.get(peer, -math.inf)
        for wait in self._waits:
            if peer in wait.until:
                wait.until[peer] = min(wait.until[peer], lease_end)
        self._expire(spared=(peer,))

    def stop(self) -> None:
        self._timer.cancel()

    def _expire_at(self, at: float) -> None:
        if at < self._expires_at:
            self._timer.cancel()
            self._expires_at = at
            self._timer.start(max(at - self._runtime.now(), 0), self._expire)

    def _expire(self, spared: Collection[Name] = ()) -> None:
        """:param spared: the nodes that do not become overdue."""
        now = self._runtime.now()
        self._timer.cancel()
        self._expires_at = math.inf
        for wait in self._waits:
            for name in [name for name, at in wait.until.items() if at <= now]:
                del wait.until[name]
                if name not in spared:
                    self._overdue.add(name)
            if wait.until:
                self._expire_at(min(wait.until.values()))
        self._end_waits()

    def _end_waits(self) -> None:
        ended = [wait for wait in self._waits if not wait.until]
        self._waits = [wait for wait in self._waits if wait.until]
        for wait in ended:
            wait.ended.callback(None)
