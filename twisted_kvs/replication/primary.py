"""
Says which replica is the primary: it decides conditional writes (R23), and puts the
commands of Redis clients into one order (R30).

The replicas stand in a queue.  One that begins to serve takes the last place, so a
restarted replica does not displace the primary.  The first one in the queue acts as the
primary only after a takeover; see ``takeover.py``.
"""

from __future__ import annotations

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name

from .replica_set import ReplicaSet
from .standing import OwnStanding


class PrimaryOrder:
    """The queue of replicas that can be the primary, from the view of this node."""

    def __init__(
        self, members: Members, replica_set: ReplicaSet, *, standing: OwnStanding
    ) -> None:
        self._members = members
        self._replica_set = replica_set
        self._standing = standing
        self._place = 0
        self._resigned = False
        self._has_taken_over = self._is_primary = False
        self.term = 0
        """Grows whenever this node is found not to be the first in the queue."""
        self.last_decision = 0
        """The commit that has the last write which this node made as the primary."""

    @property
    def place(self) -> int:
        """This node's place in the queue; 0: it stops, is full, or lacks writes."""
        if (
            self._resigned
            or not self._standing.serves
            or self._replica_set.committer.full
        ):
            self._place = 0
            self._step_down()
        elif not self._place:
            places = [self._replica_set.of(peer).place for peer in self._members.peers]
            self._place = 1 + max(places, default=0)
        return self._place

    def queue(self) -> list[Name]:
        """List the live replicas that this node can reach and that have a place."""
        members = self._members
        places = {
            name: self.place if name == members.me else self._replica_set.of(name).place
            for name in members.replicas()
            if not members.peer(name).unreachable
        }
        # Equal places keep the order of the view.
        return sorted(filter(places.get, places), key=places.__getitem__)

    def unreachable(self) -> tuple[Name, ...]:
        """List the replicas that are missing in the queue although believed alive."""
        members = self._members
        return tuple(
            name
            for name in members.replicas()
            if members.peer(name).unreachable and self._replica_set.of(name).place
        )

    def is_first(self) -> bool:
        """Return whether this node is the first in the queue; if not, it steps down."""
        if self.queue()[:1] == [self._members.me]:
            return True
        self._step_down()
        return False

    @property
    def is_primary(self) -> bool:
        """
        Whether this node is the primary: the first in the queue, after its takeover.

        Every Redis command asks, so a yes is kept until ``reconsider``.
        """
        if not self._is_primary:
            self._is_primary = self.is_first() and self._has_taken_over
        return self._is_primary

    @property
    def answers(self) -> bool:
        """Whether there is a primary that has not fallen silent."""
        return any(not self._members.peer(name).silent for name in self.queue()[:1])

    def reconsider(self) -> None:
        """Note that the queue may have changed: a peer was heard, or time passed."""
        self._is_primary = False

    def take_over(self, term: int) -> None:
        """Become the primary, if this node has been the first ever since ``term``."""
        self._has_taken_over = self.is_first() and term == self.term

    def resign(self) -> None:
        """Leave the queue for good, because this node will stop."""
        self._resigned = True
        self._step_down()

    def _step_down(self) -> None:
        if self._has_taken_over:
            self.last_decision = self._replica_set.replica.last_commit
        self._has_taken_over = self._is_primary = False
        self.term += 1
