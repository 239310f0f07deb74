"""
Checks that a delete or a condition never misses a write that had finished before.

A write has finished when its HTTP client has the answer.  The later request needs no
payload, and may go to any node.

* A delete leaves no such value behind.  No fault excuses that: a member that cannot
  know of the value can still write a tombstone.
* A conditional write comes after each such write, unless the primary could not ask that
  write's node.

Rules: R9, delete; R23, the primary.
"""

from __future__ import annotations

from collections.abc import Mapping

from twisted_kvs.core.causality import Dot, Name
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import SETTLED_S, TWO_WINNERS
from twisted_kvs.simulation.model.oracle import Write, after
from twisted_kvs.simulation.violation import Violation

from .facts import Facts

_UNREACHED = (
    *TWO_WINNERS,
    *(Cause.KILL, Cause.STOP, Cause.DOWN, Cause.REMOVED, Cause.NOT_ADDED),
    *(Cause.PAUSE, Cause.SLOW_NETWORK, Cause.SLOW_DISK, Cause.FULL_DISK),
)
"""The faults after which the primary may not get the writes of a member within the
second of an HTTP request."""


class FinishedWriteChecks:
    """Judges answered deletes and conditional writes by the writes before them."""

    def __init__(self, facts: Facts, acknowledged: Mapping[Dot, float]) -> None:
        """:param acknowledged: when each write of an HTTP client was answered."""
        self._cluster, self._oracle = facts.cluster, facts.oracle
        self._timeline, self._verdicts = facts.timeline, facts.verdicts
        self._acknowledged = acknowledged

    def _finished(self, key: str, before: float) -> list[Write]:
        writes = self._oracle.by_key.get(key, ())
        return [w for w in writes if self._acknowledged.get(w.dot, before) < before]

    def check_delete(self, key: str, node: Name, *, sent: float) -> None:
        """Check a delete of a plain value that a node has just answered."""
        excuse = self._timeline.find((Cause.NOT_ADDED,), since=sent, node=node)
        if key in self._oracle.crdt_keys or not self._verdicts.judges(
            "deletes", excuse
        ):
            return
        writes = self._oracle.by_key.get(key, ())
        for old in self._finished(key, sent):
            if old.value is not None and not any(_ends(new, old) for new in writes):
                raise Violation("deletes", f"a later delete has left {old}")

    def check_condition(self, dot: Dot, *, sent: float) -> None:
        """Check a conditional write that has just been answered."""
        write, nodes = self._oracle.writes[dot], self._cluster.nodes.values()
        if any(node.runtime.key_rules.of(write.key).is_local for node in nodes):
            return  # The operator has chosen local speed for this key.
        excuse = self._timeline.find(_UNREACHED, since=sent - SETTLED_S)
        if not self._verdicts.judges("conditions: finished writes", excuse):
            return
        for old in self._finished(write.key, sent):
            if old is not write and not after(write, old):
                raise Violation("conditions", f"{write} has missed the finished {old}")


def _ends(new: Write, old: Write) -> bool:
    """
    Return whether a write hides a value, or would if all clocks were right: a
    concurrent tombstone loses only by its timestamp.
    """
    if new is old or after(old, new):
        return after(new, old)
    return after(new, old) or new.ts > old.ts or (new.value is None and new.ts >= 0)
