"""
Checks that a write replaces all versions that were seen, and no unseen version.

* A write replaces every version of its key that the asked node had.
* A write replaces only versions that its client, or a node that took part, could know.
  Any other version is concurrent, and must stay as a sibling.

Rules: R3, write; R13, proxy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from twisted_kvs.core.causality import Dot, VersionVector, meet
from twisted_kvs.core.versions import Version
from twisted_kvs.node import Node
from twisted_kvs.simulation.model.oracle import Oracle, Write, covered, joined

from .sessions import OpenRequest


class UnseenChecks:
    """Checks that a write replaces the versions that its node had, and no others."""

    def __init__(self, oracle: Oracle, events: Counter[str]) -> None:
        self._oracle = oracle
        self._events = events
        self._replaceable: dict[Dot, VersionVector] = {}
        """
        What each write may replace: its node's version vector in that time step.

        A node makes a write that comes after missing writes under a second actor.  Such
        a write may also replace that actor's previous write and its past.
        """

    def on_version(self, node: Node, version: Version) -> None:
        """Record what a node has when it makes a write."""
        had = node.replica.applied.vv
        previous = version.actor, version.counter - 1
        if version.actor == node.replica.writers.second.actor and previous[1]:
            had = joined(had, self._oracle.upto([previous]))
        self._replaceable[version.dot] = had

    def _is_flushed(self, write: Write, had: VersionVector) -> bool:
        """Return whether a flush has removed a write, so that the node lacks it."""
        return any(
            flush.has_key(write.key) and covered(flush.clear, had)
            for flush in self._oracle.flushes.values()
            if flush.removes(write, is_settled=flush.is_settled(had))
        )

    def check(self, request: OpenRequest, dots: Sequence[Dot]) -> None:
        """Check which versions the writes of an HTTP request have replaced."""
        # Skip a write that was not recorded: a process takes another incarnation if one
        # of its commits fails.
        if dots[0] not in self._replaceable:
            return
        vv = request.node.replica.applied.vv
        seen = joined(self._replaceable[dots[0]], vv)
        # The node may have dropped its data since the request arrived.
        had = meet(request.had, vv)
        writes = [self._oracle.writes[dot] for dot in dots]
        others = [
            other
            for write in writes
            for other in self._oracle.by_key[write.key]
            if other not in writes
        ]
        seen_pasts = [other.past for other in others if covered(other, seen)]
        known = joined(request.given.vector, seen, *seen_pasts)
        for write in writes:
            for other in others:
                if other.key != write.key or other.dot in self._oracle.unstored:
                    continue
                if other.flush and other.flush.is_settled(seen):
                    continue
                is_replaced = covered(other, write.past)
                is_gone = is_replaced or self._is_flushed(other, had)
                assert is_gone or not covered(other, had), (
                    f"{write} does not replace {other}, which {request.node.me} had"
                )
                assert not is_replaced or covered(other, known), (
                    f"{write} replaces {other}, which its node could not show"
                )
                self._events["unseen and kept"] += not covered(other, known)
