"""
Checks that groups stay separate during and after a split.

* A store that was split has no version of another group's key, nor a grave (the record
  of a compacted delete).
* A store that is still to be split names no write that was made after a split.
  Otherwise the groups that will be split from this store would wait for that write.

Rules: G5, payloads with parts; G8, split.
"""

from __future__ import annotations

from twisted_kvs.core.causality import Actor
from twisted_kvs.core.keys.validation import NO_KEY
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.cluster import Process


class GroupChecks:
    """Checks that each process stores and names only the writes of its own group."""

    def __init__(self) -> None:
        self._groups: dict[Actor, int] = {}

    def check(self, process: Process) -> None:
        """
        Check that a process stores no key of another group, and names no writer that
        has split further than itself.  Call this when the process has changed.
        """
        state, groups = process.node.replica.applied, process.slot_range.groups
        with checking("groups"):
            for actor in (*state.vv, *state.clock):
                # An actor is first seen at its own process; remember that process's
                # number of groups.
                is_split = self._groups.setdefault(actor, groups) > groups
                assert not is_split, f"{process.name} has not split, and names {actor}"
            if groups > 1:
                keys = process.disk.stored_keys()
                foreign = sorted(keys & process.foreign - {NO_KEY})
                assert not foreign, f"{process.name} stores foreign keys: {foreign}"
