"""
The replicas to which a handover passes this node's writes (R38).

Rule: R38, failover and handover.
"""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.replica_set import ReplicaSet


@dataclass(eq=False, repr=False)
class Successors:
    """Finds the replicas that must get this node's writes."""

    members: Members
    replica_set: ReplicaSet

    def __post_init__(self) -> None:
        self._last_known: dict[PrimaryOrder, Name] = {}

    def forget(self) -> None:
        """Forget the successors of earlier handovers."""
        self._last_known.clear()

    def find(self, orders: list[PrimaryOrder]) -> list[Name]:
        """
        List the next primaries.  If a failover order has no other replica, use its last
        known successor, even if that node is out of reach.
        """
        me, known = self.members.me, self._last_known
        for order in orders:
            # Fall back to a replica that this node cannot connect to: such a replica
            # fetches the writes itself.
            others = [name for name in order.queue() if name != me] or [
                n for n in self.members.undiallable() if n in order.unreachable()
            ]
            known[order] = others[0] if others else known.get(order, me)
        names = sorted({known[order] for order in orders} - {me})
        return [name for name in names if not self._has_stopped(name)]

    def find_placeless(self) -> list[Name]:
        """
        List the other replicas if none has a place in the failover order.  One whose
        commit has failed gets its place back if its disk has room at the next try.
        """
        members, state_of = self.members, self.replica_set.of
        others = [
            name
            for name in members.replicas()
            if name != members.me and not members.peer(name).unreachable
        ]
        if any(state_of(name).has_place for name in others):
            return []
        return [name for name in others if state_of(name).standing is Standing.SERVING]

    def _has_stopped(self, name: Name) -> bool:
        peer = self.members.peer(name)
        return not self.replica_set.of(name).has_place or (
            peer.unreachable and peer.refused and not peer.undiallable
        )
