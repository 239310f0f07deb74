"""
Checks that one replica decides about conditional writes (R23).

Two conditional writes of a key come after each other, wherever clients send them.  Only
these excuse two winners: messages that were lost or late, processes that died or stood
still, replicas that lost or changed their place, two processes under one name, and
the restarts of an update.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.versions import Version
from twisted_kvs.node import Node

from .cluster import SimulatedCluster

EXCUSES = (
    "K changed",
    "crashed",
    "disk damaged",
    "disk lost",
    "put back",
    "recruited",
    "restored",
    "stood still",
    "twin",
    "updated",
    "view change asked",
)
SETTLED_S = 5.0
"""For how long after an excuse two replicas may still decide: until dead members are
noticed, and those that return are known."""


class Races:
    """Sees the conditional writes of one cluster."""

    def __init__(
        self,
        cluster: SimulatedCluster,
        events: Counter[str],
        exists: Callable[[Dot], bool],
    ) -> None:
        """
        Watch ``cluster`` from its beginning.

        :param events: counts what has happened.
        :param exists: says whether a write was kept: a full disk refuses some.
        """
        self._cluster = cluster
        self._events = events
        self._exists = exists
        self._excuses = 0
        self._quiet_since = 0.0
        self._granted: dict[str, list[tuple[float, Version]]] = {}
        """By key, each with its time."""

    def look(self) -> None:
        """Note whether something excuses two winners."""
        seen = self._cluster.network.traffic
        excuses = (
            sum(self._events[event] for event in EXCUSES)
            + (seen.lost + seen.cut + seen.unplugged + seen.garbage)
            + (seen.delayed + seen.reordered + seen.held + seen.refused)
        )
        if excuses != self._excuses or self._cluster.twins:
            self._excuses = excuses
            self._quiet_since = self._cluster.clock.seconds()

    def minted(self, node: Node, version: Version) -> None:
        """Check that a node which grants a write knows all that were granted before."""
        self.look()
        granted = self._granted.setdefault(version.key, [])
        for at, rival in granted:
            if at < self._quiet_since + SETTLED_S:
                continue
            known = node.replica.applied.vv.get(rival.actor, 0) >= rival.counter
            assert known or not self._exists(rival.dot), (
                f"{version.dot} and {rival.dot} both won"
            )
            self._events["race decided"] += rival.actor != version.actor
        granted.append((self._cluster.clock.seconds(), version))
