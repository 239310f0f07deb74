"""
Decides which versions survive a full join, the resynchronisation of a node that has
missed deletes whose tombstones are already compacted.

Replicas forget history: no replica can tell a node that was away which versions it has
to remove.  So a full join lists the dots of all versions that are live at the sender
(stored, and not replaced), together with its ``claim`` (the sender's version vector).
The receiver decides for each of its own versions::

    not covered by the claim    unknown to the sender:                 stays
    covered, and listed         live at the sender:                    stays
    covered, but not listed     overwritten or deleted at the sender:  removed

Rule: R10, floor and full join.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from typing import TypeAlias

from twisted_kvs.core.causality import Actor, Dot, VersionVector, covers

LiveDots: TypeAlias = dict[Actor, list[int]]
"""The dots of live versions: for each actor, the counters in ascending order."""


class Fence:
    """
    The dots of the sender's live versions in a full join.  They decide which versions
    the receiver removes.

    Each dot takes eight bytes.
    """

    def __init__(self, claim: VersionVector) -> None:
        """Until live dots are added, every version that ``claim`` covers is removed."""
        self.claim = claim
        self._live: dict[Actor, array[int]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._live.values()))

    @property
    def last_counters(self) -> dict[Actor, int]:
        """For each actor, the counter of the last live dot that was added."""
        return {actor: live[-1] for actor, live in self._live.items() if live}

    def add_live(self, live: Mapping[Actor, Sequence[int]]) -> None:
        """
        Add dots of versions that are live at the sender, and so must be kept.

        :param live: in ascending order for each actor, over all calls.
        :raises ValueError: if the dots are out of order.
        """
        for actor, counters in live.items():
            known = self._live.setdefault(actor, array("q"))
            last = known[-1] if known else 0
            for counter in counters:
                if counter <= last:
                    raise ValueError("dots of a full join are not in ascending order")
                last = counter
            known.extend(counters)

    def excludes(self, dot: Dot) -> bool:
        """
        Return whether a version must go: the sender has seen it and does not list it.
        """
        if not covers(self.claim, dot):
            return False
        live = self._live.get(dot[0])
        if live is None:
            return True
        index = bisect_left(live, dot[1])
        return index == len(live) or live[index] != dot[1]
