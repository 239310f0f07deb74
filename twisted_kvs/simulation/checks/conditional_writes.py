"""
Checks that one replica decides about conditional writes (R23).

Two conditional writes of a key come after each other, wherever clients send them.  Only
``promises.TWO_WINNERS`` excuses two winners.  A node that is still to be added is a
store of its own: its writes race with no others.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.versions import Version
from twisted_kvs.node import Node
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import SETTLED_S, TWO_WINNERS

from .facts import Facts

_PART = "conditions: one winner"


class ConditionalWriteChecks:
    """Sees the conditional writes of one cluster."""

    def __init__(self, facts: Facts, exists: Callable[[Dot], bool]) -> None:
        """
        Watch a cluster from its beginning.

        :param exists: says whether a write was kept: a full disk refuses some.
        """
        self._cluster = facts.cluster
        self._timeline, self._verdicts = facts.timeline, facts.verdicts
        self._exists = exists
        self._granted: dict[str, list[tuple[float, Version]]] = {}
        """By key, each with its time."""

    def minted(self, node: Node, version: Version) -> None:
        """Check that a node which grants a write knows all that were granted before."""
        now, find = self._cluster.clock.seconds(), self._timeline.find
        if alone := find((Cause.NOT_ADDED,), since=now, node=node.me):
            self._verdicts.judges(_PART, alone)
            return
        self._verdicts.judges(_PART, find(TWO_WINNERS, since=now - SETTLED_S))
        granted = self._granted.setdefault(version.key, [])
        for at, rival in granted:
            known = node.replica.applied.vv.get(rival.actor, 0) >= rival.counter
            if not known and self._exists(rival.dot):
                assert find(TWO_WINNERS, since=at - SETTLED_S), (
                    f"{version.dot} and {rival.dot} both won"
                )
        granted.append((now, version))
