"""
Checks how nodes give up lost writes, and tracks those that return after all (R28).

* No node gives up a write that a member had when it was last asked.  Later, only a
  node that was no member, or an old disk, can have brought it.
* A write that was given up and not lost returns with its node: ``Simulation`` checks
  that at the end, when all nodes are members again.
* A delete that was made while the write was missing is not sealed for 90 days.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from twisted_kvs.core.causality import (
    EMPTY,
    Actor,
    Dot,
    Name,
    VersionVector,
    actor_name,
)
from twisted_kvs.core.versions import Version
from twisted_kvs.node import Node
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.model.oracle import Write, above, after, covered
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.disk import SimulatedDisk

from .facts import Facts

KEPT_US = 90 * 86_400 * 1_000_000
"""Microseconds (90 days) for which a tombstone must hide the lost writes that it has
replaced, in case they return."""


class LostWriteChecks:
    """
    Tracks the writes that nodes give up as lost, and checks that no member had them.

    A node records what it has given up as *cuts*: for each actor, the counter above
    which the writes are lost.
    """

    def __init__(self, facts: Facts) -> None:
        """
        Start to check that nodes declare a write lost only if no member has it.

        The oracle, the model of all writes, is told which ones they have declared lost.
        """
        self._cluster, self._oracle = facts.cluster, facts.oracle
        self._events, self._late = facts.events, facts.late
        self._timeline, self._verdicts = facts.timeline, facts.verdicts
        self._known: dict[int, tuple[VersionVector, VersionVector]] = {}
        """By boot id: the version vector and the record of lost writes after the last
        simulation step, to find what a process has newly declared lost or rescued."""
        self._copied: dict[Dot, list[Dot]] = {}
        """Tells which disks have the rescued copy of a write that was wrongly declared
        lost.  For each such write that a node has written again or had replaced: the
        node's last write at that time.  A disk with that last write has the copies,
        too."""
        self._cuts: dict[Dot, VersionVector] = {}
        """For each write, the writes that its node had declared lost when it made the
        write; it does not count as a replacement of those.  Copies that rescue a write
        which was wrongly declared lost have no entry."""
        self._missing: dict[Dot, list[Write]] = {}
        """For each write, those that it replaces and that its node lacked.  A tombstone
        must be kept for them, in case they are declared lost and then return."""
        self._cuts_seen: dict[frozenset[Dot], float] = {}
        """When any process last had each record of lost writes on disk.  An answer is
        judged by the records that were in use while its request ran."""
        self._grown_at: dict[tuple[Name, Actor], float] = {}
        """When a node last received writes of an actor, to tell whether a write came
        only after the node was asked for it."""
        self.last_at = -math.inf
        """When a node last declared a write lost that no node had before.  The cluster
        gets time to converge again from then on."""

    def minted(self, node: Node, version: Version) -> None:
        """
        Record, for a new version, which writes its node takes for lost, and which it
        replaces without having them.

        A tombstone must go on hiding the latter if they return.
        """
        self._cuts[version.dot] = node.replica.cuts.known
        self._missing[version.dot] = [
            write
            for write in self._oracle.by_key.get(version.key, ())
            if covered(write, version.past)
            and not covered(write, node.replica.applied.vv)
        ]

    def cuts_at(self, process: Process) -> list[VersionVector]:
        """
        Return which writes a process takes for lost and no longer waits for: for each
        actor, the counter above which they lie.

        If that has changed in this simulation step, return both records, since a
        checker must accept a write made under either.
        """
        cuts = process.node.replica.cuts.known
        knew = self._known.get(process.boot_id, (EMPTY, cuts))[1]
        return [cuts] if knew == cuts else [knew, cuts]

    def cuts_since(self, moment: float) -> list[VersionVector]:
        """
        Return every record of lost writes (for each actor, the counter above which they
        lie) that any process has had on disk since ``moment``.

        Any replica may have answered a request, so a checker must accept an answer that
        fits one of them.
        """
        self._see_cuts()
        return [dict(cuts) for cuts, at in self._cuts_seen.items() if at >= moment]

    def _see_cuts(self) -> None:
        now = self._cluster.clock.seconds()
        for process in self._cluster.processes:
            self._cuts_seen[frozenset(process.node.replica.durable.cuts.items())] = now

    def hides(
        self, delete: Write, cuts: VersionVector, *, passed_us: int
    ) -> list[Write]:
        """
        Return the writes, declared lost, that a tombstone has deleted and must still
        hide if their node returns.

        Compaction must keep the tombstone while there are any.

        :param passed_us: a time that the wall clocks of all members have passed.
        """
        if delete.value is not None or delete.ts + KEPT_US <= passed_us:
            return []
        return [w for w in self._missing.get(delete.dot, ()) if above(w.dot, cuts)]

    def is_copy(self, version: Version) -> bool:
        """
        Return whether a version repeats, under a new dot, a write that was given up as
        lost.
        """
        return bool(self._cuts.get(version.dot, True)) and any(
            (write.value, write.expires) == (version.value, version.expires)
            and version.ts in (write.ts, *[ts - 1 for *_, ts in write.evicted])
            and write.dot != version.dot
            and covered(write, version.past)
            for write in self._oracle.by_key.get(version.key, ())
        )

    def look(self) -> None:
        """
        Record and check the writes that nodes have given up as lost in this step, and
        those that they have written again.
        """
        self._see_cuts()
        covered_now = []
        earlier = [vv for vv, _ in self._known.values()]
        for process in self._cluster.processes:
            replica = process.node.replica
            vv, cuts = replica.applied.vv, replica.cuts.known
            had, knew = self._known.get(process.boot_id, (EMPTY, cuts))
            self._known[process.boot_id] = vv, cuts
            for actor in vv if vv is not had else ():
                if vv[actor] > had.get(actor, 0):
                    self._grown_at[process.name, actor] = self._cluster.clock.seconds()
            if not cuts or (vv is had and cuts is knew):
                continue
            for dot in self._oracle.writes:
                if not (above(dot, cuts) and vv.get(dot[0], 0) >= dot[1]):
                    continue
                if had.get(dot[0], 0) >= dot[1] and not above(dot, knew):
                    self._events["returned"] += dot in self._oracle.gone
                    self._oracle.gone.discard(dot)
                    # Writes of other processes may have arrived in the same step, also
                    # of one with this name.  Only the copies have new actors.
                    self._copied.setdefault(dot, []).extend(
                        (actor, counter)
                        for actor, counter in vv.items()
                        if actor_name(actor) == process.name
                        and not any(actor in one for one in earlier)
                    )
                else:
                    covered_now.append((process, dot))
        for process, dot in covered_now:
            if dot not in self._oracle.gone and dot not in self._copied:
                self._give_up(process, dot)
            self._oracle.given_up.add(dot)

    def _give_up(self, process: Process, dot: Dot) -> None:
        disks, node = self._cluster.disks, process.node
        excuses = {
            name: self._excuse(node, name, dot)
            for name in sorted(node.members.peers)
            if name in disks and self.has(disks[name], dot)
        }
        self._oracle.gone.add(dot)
        self._events["given up"] += 1
        self.last_at = self._cluster.clock.seconds()
        holders = [name for name, excuse in excuses.items() if excuse is None]
        self._verdicts.judges(
            "durability: given up", next(iter(excuses.values()), None)
        )
        with checking("durability"):
            assert not holders, f"{node.me} gives up {dot}, which {holders} have"

    def _excuse(self, node: Node, member: Name, dot: Dot) -> Cause | Event | None:
        """
        Return the fault that excuses a node for declaring a write lost although a
        member has it, such as an old disk that came back after the member was asked;
        None if there is none.
        """
        asked = node.replica_set.of(member).stored.until(node.replica.durable.vv)
        asked_at = self._cluster.clock.seconds() - (node.runtime.now() - asked.steady_s)
        # The answer may have come from another disk under that name.
        stale = Cause.TWIN, Cause.OLD_DISK
        if cause := self._timeline.find(stale, since=asked_at, node=member):
            return cause
        came_late = self._grown_at.get((member, dot[0]), 0.0) > asked_at
        return self._late.outside.get(dot) if came_late else None

    def has(self, disk: SimulatedDisk, dot: Dot, *, itself: bool = False) -> bool:
        """
        Return whether a write, or one that has replaced it, is on a disk.

        :param itself: count only the write and its copies, not later writes.
        """
        state = disk._state
        if state is None or state.vv.get(dot[0], 0) < dot[1]:
            return False
        # The copies may have been given up, too.
        lasts = self._copied.get(dot, ())
        copied = any(self.has(disk, last, itself=True) for last in lasts)
        if copied or not above(dot, state.cuts):
            return True
        write = self._oracle.writes[dot]
        return not itself and any(
            after(later, write)
            and covered(later, state.vv)
            and not above(later.dot, state.cuts)
            and not above(dot, self._cuts.get(later.dot, EMPTY))
            for later in self._oracle.by_key[write.key]
        )

    def lost(self, dots: Iterable[Dot]) -> None:
        """
        Record that writes, and all their copies and replacements, are on no disk any
        more.
        """
        self._oracle.gone |= self._copied.keys() & set(dots)

    def settle(self, nodes: Iterable[Node]) -> None:
        """
        Before the check of convergence, expect those writes again that were once
        declared lost, but that a remaining node has and none still takes for lost.
        """
        states = [node.replica.durable for node in nodes]
        for dot in list(self._oracle.gone):
            # A write that no node has may still be given up again.
            there = any(state.vv.get(dot[0], 0) >= dot[1] for state in states)
            if there and not any(above(dot, state.cuts) for state in states):
                self._oracle.gone.discard(dot)
