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
"""Microseconds (90 days) for which compaction must keep a tombstone if a write that it
deletes was declared lost: the node that has this write may still return, and the key
must then stay deleted."""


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
        """For each simulated process (by boot id), its version vector and the writes
        that it had declared lost, after the last simulation step.  A comparison shows
        what it has newly declared lost, or written again to undo such a declaration."""
        self._copied: dict[Dot, list[Dot]] = {}
        """Tells which disks have a write that the cluster wrongly declared lost, and
        that a node which still had it has rescued by writing it again (or had
        replaced).  Maps the write's id to that node's last write at that time: a disk
        with that one has the rescue, too."""
        self._cuts: dict[Dot, VersionVector] = {}
        """For each write, the writes that its node had declared lost at that time (per
        actor, the counter above which they lie).  The durability check does not count
        it as overwriting those.  A write that only restores one that was wrongly
        declared lost has no entry."""
        self._missing: dict[Dot, list[Write]] = {}
        """For each write, the earlier writes of its key that it supersedes although its
        node had not received them.  If it is a delete and those are declared lost,
        compaction must keep its tombstone in case they return."""
        self._cuts_seen: dict[frozenset[Dot], float] = {}
        """For each set of writes declared lost (per actor, the counter above which they
        lie), the last time that any simulated process had this set on disk.  An answer
        to a client is checked against the sets in use while its request ran."""
        self._grown_at: dict[tuple[Name, Actor], float] = {}
        """For each simulated node and actor (writer identity), when the node last
        received writes of that actor.  A peer is not to blame for declaring a write
        lost that reached this node only after the peer had asked for it."""
        self.last_at = -math.inf
        """The simulated time at which a write was last newly declared lost.  Gossip
        must spread that, so the simulator gives the cluster time to converge from then
        on."""

    def minted(self, node: Node, version: Version) -> None:
        """
        When a simulated node writes a version, record which writes the node has
        declared lost, and which writes of the key the version supersedes although the
        node has not received them.

        If the version is a tombstone, it must go on hiding the latter if they return.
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
        Return the writes that a simulated process has declared lost and no longer waits
        for, as a vector: for each actor, the counter above which they lie.

        If the vector has changed in this simulation step, the list has the old and the
        new one, since a checker must accept a write made under either.
        """
        cuts = process.node.replica.cuts.known
        knew = self._known.get(process.boot_id, (EMPTY, cuts))[1]
        return [cuts] if knew == cuts else [knew, cuts]

    def cuts_since(self, moment: float) -> list[VersionVector]:
        """
        Return each set of writes declared lost (for each actor, the counter above which
        they lie) that any simulated process has had on disk since ``moment``.

        Replicas may disagree on what is lost, and any of them may have answered a
        request, so a checker must accept an answer that fits one of the sets.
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
        Return the writes for whose sake compaction must not remove a tombstone yet: it
        deletes them, but they were declared lost, and would bring the key back if their
        node returned.

        :param passed_us: a time that the wall clocks of all members have passed.
        """
        if delete.value is not None or delete.ts + KEPT_US <= passed_us:
            return []
        return [w for w in self._missing.get(delete.dot, ()) if above(w.dot, cuts)]

    def is_copy(self, version: Version) -> bool:
        """
        Return whether a version is no new client write, but a node's rescue of a write
        that the cluster wrongly declared lost: the same value under a new write id.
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
        After a simulation step, find the writes that nodes have newly declared lost,
        and check that no member had them.  Also record those that a node still had, and
        has rescued by writing them again.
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
        Return whether a simulated disk preserves a write, for the durability checks: it
        has the write, or a later one that has overwritten it.

        :param itself: count only the write and its rewritten copies, not later writes.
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
        After the simulator has destroyed a disk, take the writes that no disk preserves
        any more.  Those that had been rescued after they were wrongly declared lost now
        count as lost again.
        """
        self._oracle.gone |= self._copied.keys() & set(dots)

    def settle(self, nodes: Iterable[Node]) -> None:
        """
        Before the final check that all simulated replicas agree, put writes that were
        once declared lost back into the expected state, if a remaining node has them
        and no node still regards them as lost.
        """
        states = [node.replica.durable for node in nodes]
        for dot in list(self._oracle.gone):
            # A write that no node has may still be given up again.
            there = any(state.vv.get(dot[0], 0) >= dot[1] for state in states)
            if there and not any(above(dot, state.cuts) for state in states):
                self._oracle.gone.discard(dot)
