"""
Cuts: the record of writes that the cluster has given up as lost, because no member had
them.

A node's version vector covers such writes as if they had been overwritten.  The *cut*
of their actor is the last counter before them.

Invariant: a node that knows a cut has no version above it.  If a node hears of a cut
while it has such versions, they were not lost.  It then writes them again, under other
dots, before it adopts the cut.  A node accepts versions only from nodes that know the
same cuts: any other node may have given up versions that are here, and its later writes
would replace them.

Rule: R28, lost writes.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable

from twisted_kvs.core.causality import EMPTY, Actor, Dot, VersionVector

ID_BITS = 56


def earliest(cuts: VersionVector, more: VersionVector) -> VersionVector:
    """Merge two nodes' cuts; for each actor, the lower cut wins."""
    new = {a: n for a, n in more.items() if a not in cuts or n < cuts[a]}
    return {**cuts, **new} if new else cuts


def below(vector: VersionVector, cuts: VersionVector) -> VersionVector:
    """Return a vector capped at the cuts, so that it claims no write that is gone."""
    if not cuts:
        return vector
    low = {actor: min(n, cuts.get(actor, n)) for actor, n in vector.items()}
    return {actor: n for actor, n in low.items() if n}


def cuts_id(cuts: VersionVector) -> int:
    """Return a short hash by which nodes compare their cuts; 0 if there are none."""
    if not cuts:
        return 0
    packed = repr(sorted(cuts.items())).encode()
    hashed = hashlib.blake2b(packed, digest_size=ID_BITS // 8).digest()
    return int.from_bytes(hashed) + 1


class Cuts:
    """
    The cuts that one replica has adopted (``known``), and the cuts it has heard of.
    """

    def __init__(self, on_change: Callable[[], None]) -> None:
        """:param on_change: called after each change, which the next commit stores."""
        self.known: VersionVector = EMPTY
        self.heard: VersionVector = EMPTY
        """The cuts of this node and all peers.  Differs from ``known`` while this node
        may still have versions above a new cut, which it must write again first."""
        self._on_change = on_change

    def load(self, stored: VersionVector) -> None:
        """Reset the cuts to those on disk; at the start, and after a failed commit."""
        self.known = self.heard = stored

    @property
    def all_adopted(self) -> bool:
        """Whether this node has adopted every cut that it has heard of."""
        return self.heard is self.known

    @property
    def new(self) -> VersionVector:
        """The cuts that this node has heard of and not adopted yet."""
        return {a: n for a, n in self.heard.items() if self.known.get(a) != n}

    def hear(self, theirs: VersionVector) -> None:
        self.heard = earliest(self.heard, theirs)

    def may_apply(
        self, theirs: VersionVector, claim: VersionVector, vv: VersionVector
    ) -> bool:
        """
        Return whether a peer's versions may be applied: both nodes need the same cuts.

        :param claim: the vector that covers the peer's versions.
        """
        if theirs != self.known:
            return False
        # Take no further versions above a new cut: each would have to be written again.
        return self.all_adopted or not any(
            claim.get(actor, 0) > max(cut, vv.get(actor, 0))
            for actor, cut in self.new.items()
        )

    def above(self, dot: Dot) -> bool:
        """Return whether a write is above a cut, so that peers ignore it."""
        actor: Actor = dot[0]
        return actor in self.heard and dot[1] > self.heard[actor]

    def adopt_heard(self) -> None:
        """Adopt all cuts heard of; this node must have no version above them."""
        if not self.all_adopted:
            self.known = self.heard
            self._on_change()

    def give_up(self, lost: VersionVector, vv: VersionVector) -> None:
        """
        Cut each actor in ``lost`` after the last of its writes that ``vv`` covers.
        """
        self.hear({actor: vv.get(actor, 0) for actor in lost})
        self.adopt_heard()
