"""
Fences: which versions survive a full join, the resynchronisation of a node that has
missed deletes whose tombstones are already compacted (R10).

Replicas forget history: no replica can tell a node that was away which versions it has
to remove.  So a full join lists the dots of *all* versions that are live at the sender,
together with its claim (the sender's version vector).  The receiver decides for each of
its own versions::

    above the claim               unknown to the sender:                 stays
    below the claim, listed       live at the sender:                    stays
    below the claim, not listed   overwritten or deleted at the sender:  removed
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from typing import TypeAlias

from twisted_kvs.core.causality import Actor, Dot, VersionVector, covers

LiveDots: TypeAlias = dict[Actor, list[int]]
"""The ids (dots) of all versions that a node stores, sent to a replica that has missed
deletes so that it can remove the versions which are not listed: for each actor, the
counters in ascending order."""


class Fence:
    """
    Finds the local versions that were deleted or overwritten while this replica was
    away, when the tombstones are already compacted.

    A peer lists the ids (dots) of all its versions; those that its version vector
    covers and its list lacks must go.

    Takes eight bytes for each listed dot.
    """

    def __init__(self, claim: VersionVector) -> None:
        """
        Start the filter by which a full resynchronisation with a peer finds the local
        versions that the peer has deleted or overwritten.

        Until the peer's remaining versions are listed, it would remove every version
        that the peer's version vector ``claim`` covers.
        """
        self.claim = claim
        self._live: dict[Actor, array[int]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._live.values()))

    def spare(self, live: Mapping[Actor, Sequence[int]]) -> None:
        """
        Record ids (dots) of versions that the peer still stores, so that a full
        resynchronisation with that peer does not remove them here.

        :param live: in ascending order for each actor, over all calls.
        :raises ValueError: if they are not.
        """
        for actor, counters in live.items():
            known = self._live.setdefault(actor, array("q"))
            last = known[-1] if known else 0
            for counter in counters:
                if counter <= last:
                    raise ValueError("dots of a full join are not in ascending order")
                last = counter
            known.extend(counters)

    def dooms(self, dot: Dot) -> bool:
        """
        Return whether a local version must be removed in a full resynchronisation: the
        peer has seen it and no longer has it, so it was overwritten or deleted.
        """
        if not covers(self.claim, dot):
            return False
        counters = self._live.get(dot[0])
        if counters is None:
            return True
        place = bisect_left(counters, dot[1])
        return place == len(counters) or counters[place] != dot[1]
