"""
Cuts: the record of writes that the cluster has given up as lost, because no member had
them (R28).

A node's version vector covers such writes as if they had been overwritten.  The *cut*
of their actor is the last counter before them.

Invariant: a node that knows a cut has no version above it.  If a node hears of a cut
while it has such versions, they were not lost.  It then writes them again, under other
dots, before it adopts the cut.  A node takes versions only from nodes that know the
same cuts: any other node may have given up versions that are here, and its later writes
would replace them.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable

from twisted_kvs.core.causality import EMPTY, Actor, Dot, VersionVector

ID_BITS = 56


def earliest(cuts: VersionVector, more: VersionVector) -> VersionVector:
    """
    Merge two nodes' records of lost writes that the cluster has stopped waiting for.

    A record has, for each actor, the last counter before the lost writes (the cut); the
    lower one wins.
    """
    new = {a: n for a, n in more.items() if a not in cuts or n < cuts[a]}
    return {**cuts, **new} if new else cuts


def below(vector: VersionVector, cuts: VersionVector) -> VersionVector:
    """
    Return a version vector without the lost writes that the cluster has stopped waiting
    for, so that it claims no write that is gone: each counter is capped at the last one
    before its actor's lost writes (the cut).
    """
    if not cuts:
        return vector
    low = {actor: min(n, cuts.get(actor, n)) for actor, n in vector.items()}
    return {actor: n for actor, n in low.items() if n}


def cuts_id(cuts: VersionVector) -> int:
    """
    Return a short hash by which nodes check that they agree on which writes are lost
    for good, before one takes versions from the other; 0 if none are lost.
    """
    if not cuts:
        return 0
    packed = repr(sorted(cuts.items())).encode()
    hashed = hashlib.blake2b(packed, digest_size=ID_BITS // 8).digest()
    return int.from_bytes(hashed) + 1


class Cuts:
    """
    One replica's record of the writes that no member has any more, as after the loss of
    a disk, and that reads and compaction no longer wait for.

    For each actor it has the *cut*: the last counter before the lost writes.
    """

    def __init__(self, on_change: Callable[[], None]) -> None:
        """
        Start an empty record of the lost writes that the replica no longer waits for.

        :param on_change: called after each change, which the next commit stores.
        """
        self.known: VersionVector = EMPTY
        self.heard: VersionVector = EMPTY
        """The writes that this node or any peer has declared lost (on no member's
        disk): for each actor, the last counter before them.  Differs from ``known``,
        which this node has accepted, while it may still have such writes and must first
        save them under new ids."""
        self._on_change = on_change

    def load(self, stored: VersionVector) -> None:
        """
        Reset the record of the writes that the cluster has given up as lost to the one
        on disk; at the start, and after a failed commit.
        """
        self.known = self.heard = stored

    @property
    def settled(self) -> bool:
        """
        Whether this node has accepted every report from its peers that certain writes
        are lost (on no member's disk).

        If not, it may itself have a copy of such writes, which it must first write
        again under new ids.
        """
        return self.heard is self.known

    @property
    def new(self) -> VersionVector:
        """
        The writes that peers have declared lost (on no member's disk) and this node has
        not yet, because it may have a copy to save first: for each actor, the last
        counter before them.
        """
        return {a: n for a, n in self.heard.items() if self.known.get(a) != n}

    def hear(self, theirs: VersionVector) -> None:
        self.heard = earliest(self.heard, theirs)

    def admit(
        self, theirs: VersionVector, claim: VersionVector, vv: VersionVector
    ) -> bool:
        """
        Return whether the versions in an anti-entropy transfer from a peer may be
        applied, which requires that both nodes have given up the same writes as lost.

        :param theirs: the writes that the peer has given up: for each actor, the last
            counter before them.
        :param claim: the version vector that covers the peer's versions.
        :param vv: this node's version vector.
        """
        if theirs != self.known:
            return False
        # Take no further versions above a new cut: each would have to be written again.
        return self.settled or not any(
            claim.get(actor, 0) > max(cut, vv.get(actor, 0))
            for actor, cut in self.new.items()
        )

    def above(self, dot: Dot) -> bool:
        """
        Return whether this node or a peer has declared a write lost.

        Peers ignore such a write, so a node that still has it must write it again under
        a new id.
        """
        actor: Actor = dot[0]
        return actor in self.heard and dot[1] > self.heard[actor]

    def take_over(self) -> None:
        """
        Stop waiting for the writes that peers have declared lost (on no member's disk),
        too.  Nodes exchange versions only if they agree on these.

        This node must have no copy of these writes any more.
        """
        if not self.settled:
            self.known = self.heard
            self._on_change()

    def give_up(self, lost: VersionVector, vv: VersionVector) -> None:
        """
        Declare writes that are on no member's disk lost for good, so that reads and
        compaction stop waiting for them.  For each actor in ``lost``, these are all
        writes after the last one that this node has.

        :param vv: this node's version vector.
        """
        self.hear({actor: vv.get(actor, 0) for actor in lost})
        self.take_over()
