"""
Removes deleted keys from a node that returns after their tombstones are gone.

Nodes a, b and c have the keys ``k`` and ``kept``.  Then c is removed from the cluster::

    at a    DEL k          a and b compact, and nothing is left of k
    at c    SET own ...    no other node has this write
    c returns, and pulls the writes that it lacks

No node can send the tombstone of ``k``, so c would show the deleted value forever.  If
c simply replaced its data by a copy of b's, it would lose ``own``.

So b sends a full join.  Beside the missing versions, it has b's version vector (the
``claim``), and the dots (ids) of all versions that b stores and has not replaced.  The
claim tells "deleted" from "never seen".  c decides for each of its versions::

    own     not covered by the claim    b has never seen it             stays
    kept    covered, and listed         b still has it                  stays
    k       covered, but not listed     overwritten or deleted at b     removed

A sender chooses a full join if the receiver lacks writes below the sender's floor, the
vector of the history that it has forgotten.  At the receiver, ``Staging`` creates a
``Fence`` and adds the dots part by part.  Once all have come, the store hides and then
deletes each version that the fence ``excludes``.

``test_h11_zombies_go_and_own_writes_stay`` in ``protocol/test_compaction.py``
plays the case.  See ``docs/internals/protocol/compaction.md``.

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

    In the module's example, a wrote ``k``, ``kept`` and the delete as its writes 1 to
    3, and the seal that compacts ``k`` as write 4.  ``own`` is write 1 of c::

        >>> fence = Fence(claim={"a": 4})
        >>> fence.add_live({"a": [2]})
        >>> fence.excludes(("a", 1)), fence.excludes(("a", 2)), fence.excludes(("c", 1))
        (True, False, False)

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
