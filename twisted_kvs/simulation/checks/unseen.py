"""
Checks of what a write replaces (R3, R13).

* It replaces everything that the node that was asked had of its key.
* It replaces nothing that neither its client nor a node that took part could know.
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
    """Checks the writes of one cluster."""

    def __init__(self, oracle: Oracle, events: Counter[str]) -> None:
        """
        Know all writes from ``oracle``.

        :param events: counts what has happened.
        """
        self._oracle = oracle
        self._events = events
        self._had: dict[Dot, VersionVector] = {}
        """For each write what its node had at the end of that step, and what its second
        actor had written before: later writes of that actor come after it, too."""

    def minted(self, node: Node, version: Version) -> None:
        """Record what the node of a new write has."""
        had = node.replica.applied.vv
        before = version.actor, version.counter - 1
        if version.actor == node.replica.writers.second.actor and before[1]:
            had = joined(had, self._oracle.upto([before]))
        self._had[version.dot] = had

    def check(self, asking: Asking, dots: Sequence[Dot]) -> None:
        """Check the writes that a request has made."""
        # A process takes another incarnation if one of its commits fails.
        if dots[0] not in self._had:
            return
        vv = asking.node.replica.applied.vv
        seen = joined(self._had[dots[0]], vv)
        # It may have dropped its data since.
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
                # VV also covers what was given up (R28).
                missed = other.dot in self._oracle.given_up or not covered(other, had)
                assert replaced or missed, (
                    f"{write} does not replace {other}, which {asking.node.me} had"
                )
                assert not replaced or covered(other, known), (
                    f"{write} replaces {other}, which its node could not show"
                )
                self._events["unseen and kept"] += not covered(other, known)
