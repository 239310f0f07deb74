"""
Lets a write wait for two disks at the same time, instead of one after the other.

A write is normally answered when two replicas have it on disk.  If the primary's disk
takes 40 ms and a replica's 30 ms, a ``SET`` that is sent on after the commit takes 70
ms.  A speculative push leaves when the commit begins, so the ``SET`` takes about 40 ms.

But a replica cannot take every such push, because the sender may crash and forget the
write while the push is still on its way::

    node 0    EXPIRE k 1000    pushes k with its new TTL, and crashes before its commit
    node 0    restarts without that write, so no member waits for it
    node 1    DEL k            all members confirm it, and the tombstone is compacted
    node 1    the push arrives, and would bring k back

So the sender pushes early only if the writes depend on exactly what it has on disk
(``may_send``).  A replica takes them only if that is its own state, too (``may_take``):
it could then have made these writes itself, just now.  Node 1 has a later write, the
``DEL``, so it declines, and ``k`` stays deleted.  A sender that is still running
repeats declined writes after its commit.

``Pushes.speculate`` calls ``may_send`` when a commit begins, and
``PushReceiver.answer_speculative`` calls ``may_take``.  ``Speculation`` tells a sender
whose commit has failed which replicas have the writes all the same.
``SpeculativeWrites`` lets a failover and reads allow for a write that one replica has
on disk while another still commits it.

The cases are ``test_two_disks_at_once`` and ``test_a_late_push`` in
``protocol/test_speculation.py``.  All cases:
``docs/internals/protocol/replication.md``.

Rules: R8, eager push; R38, failover and handover.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from attrs import define

from twisted_kvs.core.causality import (
    EMPTY,
    Dot,
    Name,
    VersionVector,
    covers,
    including,
    join,
    leq,
    meet,
)
from twisted_kvs.core.messages.peer import PushAnswer
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.versions import Version
from twisted_kvs.runtime.environment import Runtime

from .replica_set import ReplicaSet


def may_send(replica: Replica, commit: Commit) -> bool:
    """
    Return whether a commit's writes depend on all that this node has on disk, and on
    nothing else.  Otherwise a replica could store a write that depends on one which a
    crash of this node destroys.
    """
    vv, actor, last = replica.durable.vv, replica.actor, commit.minted[-1]
    return (
        replica.holds_all
        and last.dot == (actor, vv.get(actor, 0) + len(commit.minted))
        and leq(vv, commit.minted[0].past)
        and leq(last.past, including(vv, last.dot))
    )


def may_take(replica: Replica, versions: list[Version]) -> bool:
    """
    Return whether a replica may apply a speculative push: it could have made these
    writes itself, just now.
    """
    if not versions:
        return False
    upto, vv = versions[-1].upto, replica.applied_vv
    return (
        leq(vv, upto)
        and leq(upto, including(vv, versions[-1].dot))
        and replica.has_all()
    )


class AppliedPush(NamedTuple):
    """The last speculative push that a replica has applied."""

    sender: Name
    commit: int
    """The replica's commit that stores it."""
    before: VersionVector
    """The sender's durable version vector; it covers the causal past of its writes."""
    after: VersionVector
    last_dot: Dot
    applied_at: float
    place: int
    """The sender's place in the failover order at that time."""


@dataclass(slots=True, eq=False)
class Speculation:
    """The speculative pushes of one commit, and what has become of them."""

    commit: Commit
    unsent: set[Name]
    """The replicas that get the writes as soon as their earlier pushes have ended."""
    unanswered: set[Name] = field(default_factory=set)
    sent: set[Name] = field(default_factory=set)
    lacking: set[Name] = field(default_factory=set)
    """The replicas in ``sent`` that have certainly not stored the writes."""
    holders: set[Name] = field(default_factory=set)
    """The other replicas that have the writes on disk."""

    @property
    def is_under_way(self) -> bool:
        return bool(self.unsent or self.unanswered)

    def push_begins(self, peer: Name) -> None:
        self.unsent.remove(peer)
        self.sent.add(peer)
        self.unanswered.add(peer)

    def push_ends(self, peer: Name, outcome: object) -> None:
        """Record a peer's answer to a push of any kind, or the error of that push."""
        if peer in self.unanswered:
            self.unanswered.remove(peer)
            # Ignore errors: the transport may have tried twice, and succeeded once.
            if isinstance(outcome, PushAnswer):
                if covers(outcome.vv, self.commit.minted[-1].dot):
                    self.holders.add(peer)
                else:
                    self.lacking.add(peer)
        elif not isinstance(outcome, PushAnswer):
            self.unsent.discard(peer)

    def may_have_spread(self, dot: Dot) -> bool:
        """Return whether another replica has a write of this commit, or may get it."""
        actor, last = self.commit.minted[-1].dot
        return dot[0] == actor and dot[1] <= last and self.sent != self.lacking


@define(eq=False, repr=False, slots=False)
class SpeculativeWrites:
    """
    Tracks the writes that one replica has on disk while another still commits them.
    """

    _runtime: Runtime
    _replica_set: ReplicaSet
    _replica: Replica

    def __attrs_post_init__(self) -> None:
        self._last_push: AppliedPush | None = None
        self._shown = EMPTY

    def note_applied(self, push: AppliedPush) -> None:
        """Record the speculative push that this node has just applied."""
        self._last_push = push

    def awaited_write(self) -> Dot | None:
        """
        Return the last write of a speculative push that the next primary should wait
        for: this node still commits it, and its sender, which has left the failover
        order, may have lost it.
        """
        push, limit_s = self._last_push, 2 * self._runtime.settings.dead_after_s
        if push is None or push.commit <= self._replica.durable_commit:
            return None
        is_recent = self._runtime.now() < push.applied_at + limit_s
        # A sender whose disk has room again is back at once, at another place.
        place = self._replica_set.of(push.sender).place
        has_left = not place or place != push.place
        return push.last_dot if is_recent and has_left else None

    def note_shown(self, vector: VersionVector) -> None:
        """
        Record the writes that a peer has shown to a client on behalf of this node.
        """
        self._shown = join(self._shown, vector)

    def shown_by_peers(self) -> VersionVector:
        """
        Return the writes that peers have shown to clients on behalf of this node, for
        as long as this node still commits some of them.  A read from this node's disk
        would lack them, and so go back in time.
        """
        if self._shown:
            replica = self._replica
            if leq(meet(self._shown, replica.applied_vv), replica.durable.vv):
                self._shown = EMPTY
        return self._shown

    def to_read_at(self, primary: Name | None) -> VersionVector:
        """
        Return the writes of this node's store that a read at the primary must see.

        The primary's own speculative push is left out.  Otherwise all reads would wait
        for the primary's disk.
        """
        vv, push = self._replica.durable.closed, self._last_push
        is_last = push and push.sender == primary and vv == push.after
        return push.before if push and is_last else vv
