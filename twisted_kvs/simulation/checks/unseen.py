"""
Checks which versions a write replaces: all that were seen, no unseen ones (R3, R13).

* A write replaces every version of its key that the asked node had.
* A write replaces nothing that neither its client nor a node that took part could know.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from twisted_kvs.core.causality import Dot, VersionVector, meet
from twisted_kvs.core.versions import Version
from twisted_kvs.node import Node
from twisted_kvs.simulation.model.oracle import Oracle, covered, joined

from .sessions import Asking


class UnseenChecks:
    """
    Checks that a write replaces the versions that its node had, and no unseen ones.
    """

    def __init__(self, oracle: Oracle, events: Counter[str]) -> None:
        """
        Set up the check of which versions each write replaces; ``oracle`` is the record
        of all writes of the simulation.

        :param events: counts what has happened.
        """
        self._oracle = oracle
        self._events = events
        self._had: dict[Dot, VersionVector] = {}
        """For each write, the version vector of its node in the simulation step that
        made it; the write may rightly replace what that covers.  If the node used its
        second writer identity (actor), kept for writes that depend on ones it lacks,
        the vector also covers that actor's previous write and its causal past."""

    def minted(self, node: Node, version: Version) -> None:
        """
        When a node makes a write, record which other writes it has, so that ``check``
        can later tell whether the write replaces a version that the node never saw.
        """
        had = node.replica.applied.vv
        before = version.actor, version.counter - 1
        if version.actor == node.replica.writers.second.actor and before[1]:
            had = joined(had, self._oracle.upto([before]))
        self._had[version.dot] = had

    def check(self, asking: Asking, dots: Sequence[Dot]) -> None:
        """
        Check that the writes of an HTTP request replace all versions of their keys that
        the asked node had, and none that neither the client nor a node that took part
        could know.
        """
        # A process takes another incarnation if one of its commits fails.
        if dots[0] not in self._had:
            return
        vv = asking.node.replica.applied.vv
        seen = joined(self._had[dots[0]], vv)
        # The node may have dropped its data since the request arrived.
        had = meet(asking.had, vv)
        writes = [self._oracle.writes[dot] for dot in dots]
        others = [
            other
            for write in writes
            for other in self._oracle.by_key[write.key]
            if other not in writes
        ]
        there = [other.past for other in others if covered(other, seen)]
        known = joined(asking.given.vector, seen, *there)
        for write in writes:
            for other in others:
                if other.key != write.key:
                    continue
                replaced = covered(other, write.past)
                assert replaced or not covered(other, had), (
                    f"{write} does not replace {other}, which {asking.node.me} had"
                )
                assert not replaced or covered(other, known), (
                    f"{write} replaces {other}, which its node could not show"
                )
                self._events["unseen and kept"] += not covered(other, known)
