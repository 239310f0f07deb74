"""
Checks that groups stay apart (G5, G8).

* A store that was split has no version and no grave of another group's key.
* A store that is still to be split names no write of a finer group.  The other groups
  that are cut from it would wait for that write.
"""

from __future__ import annotations

from twisted_kvs.core.causality import Actor
from twisted_kvs.core.keys import NO_KEY
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.cluster import Process


class GroupChecks:
    """Knows with how many groups each actor has written."""

    def __init__(self) -> None:
        self._groups: dict[Actor, int] = {}

    def check(self, process: Process) -> None:
        """Check a process; call this in each step in which it has changed."""
        state, groups = process.node.replica.applied, process.slot_range.groups
        with checking("groups"):
            for actor in (*state.vv, *state.clock):
                # No process hears of an actor before its own one has changed.
                finer = self._groups.setdefault(actor, groups) > groups
                assert not finer, f"{process.name} has not split, and names {actor}"
            if groups > 1:
                _, _, rows, graves = process.disk.content
                keys = {row.version.key for row in rows}.union(graves.values())
                foreign = sorted(keys & process.foreign - {NO_KEY})
                assert not foreign, f"{process.name} stores foreign keys: {foreign}"
