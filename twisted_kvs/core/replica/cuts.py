"""
Cuts: where the cluster has given up writes, because no member had them (R28).

VV covers such writes as if they had been replaced.  The *cut* of their actor is the
last counter before them.

Invariant: a node that knows a cut has no version above it.  If it hears of a cut while
it has some, these were not lost.  It then writes them again, under other dots, before
it takes the cut over.  Nodes take versions only from nodes that know the same cuts.
Others may have made them after giving up what is here, and would replace it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable

from twisted_kvs.core.causality import EMPTY, Actor, Dot, VersionVector

ID_BITS = 56


def earliest(cuts: VersionVector, more: VersionVector) -> VersionVector:
    """Return the join of cuts: for each actor the earlier one."""
    new = {a: n for a, n in more.items() if a not in cuts or n < cuts[a]}
    return {**cuts, **new} if new else cuts


def below(vector: VersionVector, cuts: VersionVector) -> VersionVector:
    """Return the part of a vector that is not above the cuts."""
    if not cuts:
        return vector
    low = {actor: min(n, cuts.get(actor, n)) for actor, n in vector.items()}
    return {actor: n for actor, n in low.items() if n}


def cuts_id(cuts: VersionVector) -> int:
    """Return a number that identifies cuts; 0 if there are none."""
    if not cuts:
        return 0
    packed = repr(sorted(cuts.items())).encode()
    hashed = hashlib.blake2b(packed, digest_size=ID_BITS // 8).digest()
    return int.from_bytes(hashed) + 1


class Cuts:
    """The cuts of one replica."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        """:param on_change: called after each change, which the next commit stores."""
        self.known: VersionVector = EMPTY
        self.heard: VersionVector = EMPTY
        """With those that this node has to take over."""
        self._on_change = on_change

    def load(self, stored: VersionVector) -> None:
        """Return to the durable state."""
        self.known = self.heard = stored

    @property
    def settled(self) -> bool:
        """Whether this node has taken over all cuts that it has heard of."""
        return self.heard is self.known

    @property
    def new(self) -> VersionVector:
        """The cuts that were heard of and not taken over yet."""
        return {a: n for a, n in self.heard.items() if self.known.get(a) != n}

    def hear(self, theirs: VersionVector) -> None:
        self.heard = earliest(self.heard, theirs)

    def admit(
        self, theirs: VersionVector, claim: VersionVector, vv: VersionVector
    ) -> bool:
        """
        Return whether versions of another node may be taken.

        :param theirs: the cuts that it knows.
        :param claim: covers these versions.
        :param vv: covers what is here.
        """
        if theirs != self.known:
            return False
        # There must not be more and more to write again.
        return self.settled or not any(
            claim.get(actor, 0) > max(cut, vv.get(actor, 0))
            for actor, cut in self.new.items()
        )

    def above(self, dot: Dot) -> bool:
        """Return whether a write is above a cut that this node has heard of."""
        actor: Actor = dot[0]
        return actor in self.heard and dot[1] > self.heard[actor]

    def take_over(self) -> None:
        """Take over all cuts that were heard of; there is no version above them."""
        if not self.settled:
            self.known = self.heard
            self._on_change()

    def give_up(self, lost: VersionVector, vv: VersionVector) -> None:
        """
        Cut the actors of lost writes.

        :param vv: covers all that this node has.
        """
        self.hear({actor: vv.get(actor, 0) for actor in lost})
        self.take_over()
