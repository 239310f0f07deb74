"""
Says which side of a partition this node is on, for all ways in which clients fail over.

Each side of a partition has a primary.  An application that reaches both would work on
two data sets::

    node 2 loses nodes 0 and 1; the balancer reaches all three, and finds two primaries
    INCR n    on a new connection, at node 0: 1
    INCR n    on a new connection, at node 2: 1

Node 2 cannot simply refuse clients: the other nodes may be dead, or its clients may be
cut off with it.  Only a client can find that out.  So the node tells it the rank of its
side (``core/cluster/sides.py``), and the client uses the best side that it reaches.

A majority may consist of proxies, and so have no data.  It then ranks last, and the
side with the replicas is the main side.

A balancer learns the rank from ``web/operators/health_api.py``, and the Python client
from ``web/port/connections.py``.  Redis clients compare no ranks, so
``resp/topology/fallback.py`` sends them away to look.

The cases are in ``operators/test_sides.py``.

Rules: R23, the primary; R39, sites.
"""

from __future__ import annotations

from collections.abc import Collection

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.sides import MAIN, side_rank
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime


@define(eq=False, repr=False, slots=False)
class Side:
    """This node and the members that it reaches, as of the last round."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _standing: OwnStanding
    _primary_order: PrimaryOrder

    def __attrs_post_init__(self) -> None:
        self.rank = MAIN
        self.rivalled_since: float | None = None
        """Since when a better side may be running; None on the main side, and if too
        many of the missing members are known to have stopped."""

    def beat(self) -> None:
        """Rank this node's side; call it in each round."""
        members = self._members
        side = set(filter(members.reaches, members.alive()))
        missing = members.peers - side
        rank = self._own_rank(side, missing) if missing else MAIN
        if rank == MAIN and self.rank != MAIN and self._has_second_primary(side):
            return
        self.rank = rank
        if rank == MAIN or self._rank_of(set(filter(self.may_run, missing))) >= rank:
            self.rivalled_since = None
        elif self.rivalled_since is None:
            self.rivalled_since = self._runtime.now()

    def _own_rank(self, side: Collection[Name], missing: Collection[Name]) -> int:
        if self._has_only_data(side, missing):
            return MAIN
        rank, last = self._rank_of(side), self._rank_of(())
        # A whole site keeps its clients: they use no other node.
        is_rivalled = rank == MAIN and self._rank_of(missing) < last
        return last if is_rivalled and self._has_only_data(missing, side) else rank

    def _rank_of(self, side: Collection[Name]) -> int:
        members = self._members
        sites, order = members.sites, members.view.order
        local = list(filter(sites.is_local, order))
        if sites.own:
            # A member that was never heard has no known site, and may be at this one.
            local = [n for n in order if members.site_of(n) in ("", sites.own)]
        return side_rank(side, order, local=local)

    def _has_only_data(self, side: Collection[Name], others: Collection[Name]) -> bool:
        """Whether a side has the first K members, and no other has caught up."""
        has_first = all(name in side for name in self._members.first)
        return has_first and not any(map(self._may_serve, others))

    def _may_serve(self, name: Name) -> bool:
        if name == self._members.me:
            return self._standing.serves
        peer = self._replica_set.of(name)
        return peer.release is None or peer.standing is Standing.SERVING

    def may_run(self, name: Name) -> bool:
        """Whether a peer has neither announced its stop, nor closed its port."""
        peer = self._members.peer(name)
        has_crashed = peer.unreachable and peer.refused and not peer.has_hung
        return not (peer.is_stopping or has_crashed)

    def _has_second_primary(self, side: Collection[Name]) -> bool:
        """
        Whether the sides of a healed partition still have a primary each, because one
        has yet to copy the writes of the other.
        """
        order = self._primary_order
        return not order.held_back.isdisjoint(side) or any(
            order.first in self._replica_set.of(name).held_back
            for name in side
            if name != self._members.me
        )
