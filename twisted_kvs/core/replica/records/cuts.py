"""
Records which writes the cluster has given up as lost, in case they turn up again.

Node C takes a write during a partition, and then its disk is replaced::

    all nodes    key = old
    node C       key = new, and no other node gets this write

The client's causal payload names that write, so its reads would be marked as stale for
ever.  The replicas therefore give the write up: they raise their version vectors over
it, as if it had been overwritten.  But that alone is not enough.  If the operator puts
the old disk back, C shows ``new`` and the others ``old``.  Their vectors all cover the
write, so gossip would never send it.

So the replicas also store a cut: the last counter of C's actor (the identity under
which it numbered its writes) before the lost ones.  C hears of the cut, and finds a
version above it.  It writes that version again under a new id (``returned_writes.py``),
and only then adopts the cut.  All nodes show ``new``.

Invariant: a node that has adopted a cut has no version above it.  A node accepts
versions only from nodes with the same cuts.  Any other node may have given up versions
that are here, and its later writes would replace them unseen.

``replication/lost_writes.py`` decides when to give up, and passes on the cuts of peers
to ``Cuts.hear``.  ``Replica`` asks ``may_apply`` before it applies pulled writes.

The case is ``test_h22_the_old_disk_is_put_back`` in
``protocol/test_lost_writes.py``.  All cases:
``docs/internals/protocol/compaction.md``.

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

    Here a replica has five writes of the actor C, and gives up the sixth:

    >>> cuts = Cuts(on_change=lambda: None)
    >>> cuts.give_up({"C": 6}, vv={"C": 5})
    >>> cuts.known, cuts.above(("C", 5)), cuts.above(("C", 6))
    ({'C': 5}, False, True)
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
