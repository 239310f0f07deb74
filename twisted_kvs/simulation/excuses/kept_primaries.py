"""
Tracks how long the two sides of a healed partition may keep their primaries.

Each side keeps its primary until the other side has received its writes: the backlog,
and then the writes made meanwhile.  The disks show when that is.  From then on the
nodes have ``SETTLED_S`` to notice it, as after any fault.

Rule: R23, the primary.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from itertools import permutations

from twisted_kvs.core.causality import Name, VersionVector, leq
from twisted_kvs.simulation.world.cluster import Process, SimulatedCluster

from .destruction import vv_on
from .events import Timeline
from .promises import PARTITIONED, SETTLED_S


@dataclass(slots=True)
class _CatchUp:
    """What one primary has yet to receive from another."""

    needed: VersionVector
    is_backlog: bool = True
    ended_at: float = math.inf


class KeptPrimaries:
    """Follows each pair of primaries that a partition has left behind."""

    def __init__(self, cluster: SimulatedCluster, timeline: Timeline) -> None:
        self._cluster, self._timeline = cluster, timeline
        self._catch_ups: dict[tuple[Process, Process], _CatchUp] = {}
        self._kept_at: dict[frozenset[Name], float] = {}

    def on_time_step(self) -> None:
        """Note the pairs that may still be primaries; call it after each time step."""
        now, before, self._catch_ups = self._timeline.now, self._catch_ups, {}
        processes = self._cluster.processes
        primaries = [one for one in processes if one.node.primary_order._has_taken_over]
        for pair in permutations(primaries, 2):
            sender, receiver = pair
            catch_up = before.get(pair)
            # A primary may take over just after the heal.
            since = now if catch_up else now - SETTLED_S
            if self._timeline.find(PARTITIONED, since=since):
                catch_up = _CatchUp(vv_on(sender.disk))
            if catch_up is None:
                continue
            self._catch_ups[pair] = catch_up
            if leq(catch_up.needed, vv_on(receiver.disk)):
                if catch_up.is_backlog:
                    catch_up.needed, catch_up.is_backlog = vv_on(sender.disk), False
                else:
                    catch_up.ended_at = min(catch_up.ended_at, now)
            if now <= catch_up.ended_at + SETTLED_S:
                self._kept_at[frozenset((sender.name, receiver.name))] = now

    def were_kept(self, one: Name, other: Name, *, since: float) -> bool:
        """Return whether both nodes were rightly primaries at some time since then."""
        return self._kept_at.get(frozenset((one, other)), -math.inf) >= since
