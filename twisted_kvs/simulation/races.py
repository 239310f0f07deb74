"""
Checks that one replica decides about conditional writes (R23).

Two conditional writes of a key come after each other, wherever clients send them.  Only
what ``docs/guarantees.md`` names excuses two winners: lost messages, a message or a
process that stalls for more than a second, a process that dies, a change of the
replicas, two processes under one name, and a split that is under way.  A node that is
still to be added is a store of its own: its writes race with no others.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable

from twisted_kvs.core.causality import Dot, Name
from twisted_kvs.core.versions import Version
from twisted_kvs.node import Node

from .cluster import SimulatedCluster

EXCUSES = (
    "K changed",
    "crashed",
    "disk lost",
    "move asked",
    "put back",
    "recruited",
    "restored",
    "twin",
    "updated",
    "view change asked",
)
STOOD_S = 1.0
"""A replica that is silent for longer may be believed dead: it was last heard of some
time before."""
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
        self._apart: set[Name] = set()
        self._quiet_since = -math.inf
        self._granted: dict[str, list[tuple[float, Version]]] = {}
        """By key, each with its time."""

    def look(self) -> None:
        """Note whether something excuses two winners."""
        cluster, seen = self._cluster, self._cluster.network.traffic
        now = cluster.clock.seconds()
        lost = seen.lost + seen.cut + seen.unplugged + seen.garbage + seen.refused
        excuses = lost + sum(filter(None, map(self._events.get, EXCUSES)))
        stands = cluster.network.faults.delay_s[1] > STOOD_S or any(
            process.paused_at is not None and now - process.paused_at > STOOD_S
            for process in cluster.processes
        )
        apart = {name for name, node in cluster.nodes.items() if _is_alone(node)}
        joined = self._apart - apart
        self._apart = apart if len(cluster.nodes) > 1 else set()
        lasts = stands or cluster.twins or cluster.is_divided
        if excuses != self._excuses or joined or lasts:
            self._excuses, self._quiet_since = excuses, now

    @property
    def is_whole(self) -> bool:
        """Whether no node is still to be added."""
        return not self._apart

    def is_settled(self, since: float) -> bool:
        """Return whether nothing has excused two winners from then on."""
        return since >= self._quiet_since + SETTLED_S

    def minted(self, node: Node, version: Version) -> None:
        """Check that a node which grants a write knows all that were granted before."""
        self.look()
        if self._apart and _is_alone(node):
            return
        granted = self._granted.setdefault(version.key, [])
        for at, rival in granted:
            if not self.is_settled(at):
                continue
            known = node.replica.applied.vv.get(rival.actor, 0) >= rival.counter
            assert known or not self._exists(rival.dot), (
                f"{version.dot} and {rival.dot} both won"
            )
            self._events["race decided"] += rival.actor != version.actor
        granted.append((self._cluster.clock.seconds(), version))


def _is_alone(node: Node) -> bool:
    return not node.members.view.order
