"""
Checks that compaction and catching up are safe (R9, R12, R15).

A write is *stable* once every member has confirmed it.  A *seal* is the tombstone with
which compaction replaces a deleted or expired key.

* What is stable at a replica was made before every write of the same key that the
  replica lacks.  This is what makes it safe to forget history.  It is checked when it
  is claimed, so that a report which promises too much is found at once, and not only if
  it leads to a wrong winner.
* A seal comes after what its node has and nothing else, and hides no value.  It
  replaces no delete that still has to hide a write that was given up (R28).
* A node that begins to serve has everything that all replicas had when it became one.
  A replica that restarts and reaches no other still has its own part of that.

A write that compaction need not wait for is excused: see ``excuses/late_writes.py``.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import reduce
from operator import is_

from twisted_kvs.core.causality import Dot, Name, VersionVector, leq, meet
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.core.versions import Version
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import SETTLED_S
from twisted_kvs.simulation.model.oracle import Write, covered, joined, shown_of
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.disk import SimulatedDisk

from .crdts import CrdtChecks
from .facts import Facts
from .lost_writes import LostWriteChecks

_APART = (Cause.REMOVED, Cause.NOT_ADDED)
"""The faults that excuse a new replica for serving without all writes because it is not
a member, so that the other nodes do not wait for it."""
_LOSSES = (Cause.LOST_DISK, Cause.OLD_DISK)
_GONE = (*_LOSSES, Cause.DOWN, Cause.REMOVED)
"""The faults after which the replicas that had a write may be gone, which can excuse a
new replica for serving without that write."""
_UNREACHED = (Cause.CUT, Cause.LOST_MESSAGE, Cause.STALL, Cause.PAUSE, Cause.SPLIT)
"""The faults that may keep a new replica from reaching the remaining replicas, and so
from catching up with them."""


class StabilityChecks:
    """
    Checks that compaction forgets nothing too early, and that a new replica serves only
    after it has caught up.
    """

    def __init__(
        self,
        facts: Facts,
        exists: Callable[[Dot], bool],
        *,
        given_up: LostWriteChecks,
        merges: CrdtChecks,
    ) -> None:
        """
        Start to check compaction and the catching up of replicas in a cluster.

        :param exists: whether a write is still on a disk or in a running process.
        """
        self._cluster, self._oracle, self._late = (
            facts.cluster,
            facts.oracle,
            facts.late,
        )
        self._timeline, self._verdicts = facts.timeline, facts.verdicts
        self._exists = exists
        self._given_up = given_up
        self._merges = merges
        self._stable_at: dict[int, VersionVector] = {}
        """For each simulated process, by boot id: the writes that it took for confirmed
        by all members (stable) at the last check, so that only new ones are checked."""
        self._seen: dict[int, tuple[VersionVector | None, ...]] = {}
        """By boot id: the process's version vector and those that its peers had
        reported at the last check, so that an unchanged process is skipped.  Nodes
        replace these vectors and never modify them, so they are compared by
        identity."""
        self._settled: VersionVector = {}
        """The vector of the writes that all serving replicas have had at the same
        moment; a new replica must get them before it serves."""
        self._owed: dict[int, VersionVector] = {}
        """For each process that has become a replica, by its boot id: the version
        vector of the writes that it must catch up with before it serves."""
        self._first_owed: dict[Name, tuple[int, VersionVector]] = {}
        """For each node, the boot id of its first process as a new replica, and the
        writes that this had to catch up with.  They still count if the node
        restarts."""
        self._served: dict[SimulatedDisk, VersionVector] = {}
        """For the simulated disk of each replica, its version vector when it last
        served clients: what the replica must still have after a mere restart."""
        self._promoted_at: dict[int, float] = {}
        self._serving: set[int] = set()
        self._last_served_at = 0.0
        """The last simulated time at which the cluster had a serving replica.  A disk
        lost since then may excuse a new replica for lacking writes."""
        self._views: dict[int, View] = {}
        """The view of each process at the last check, by boot id, to notice a change of
        membership."""
        self._owed_by: dict[View, VersionVector] = {}
        """For each view (list of members), the writes that all replicas had when it was
        made.  A node that becomes a replica by that view must catch up with them."""

    def sealed(self, name: Name, seal: Version) -> None:
        """
        Check that a seal (compaction's tombstone) that a node is about to store hides
        no value.
        """
        if seal.dot in self._oracle.evictions:
            return  # See ``evictions.py``.
        # A copy of a seal (R28) comes from another actor, with copies of its siblings.
        writers = [
            process
            for process in self._cluster.processes
            if (process.name, process.node.replica.actor) == (name, seal.actor)
        ]
        for process in writers:
            assert leq(seal.past, process.node.replica.applied.vv), (
                f"seal {seal.dot} comes after writes that {name} lacks"
            )
            # A node without a view is alone.
            members = process.node.members.view.members or (name,)
            passed_us = min(self._cluster.latest_us.get(m, 0) for m in members)
            objections = (
                self._objection(seal, live, cuts, passed_us)
                for cuts in self._given_up.cuts_at(process)
                for live in self._oracle.live_under(seal.key, seal.past, [cuts])
            )
            first = next(objections)
            assert not (first and all(objections)), f"{seal} {first}"

    def _objection(
        self, seal: Version, live: list[Write], cuts: VersionVector, passed_us: int
    ) -> str:
        """
        Return why compaction must not replace the siblings of a key with its final
        tombstone (a seal), such as a value that would be lost; empty if it may.
        """
        won = shown_of(live)
        if seal.key in self._oracle.merging:
            if hides := self._merges.hidden_by(seal, live, cuts, passed_us):
                return f"hides {hides}"
        elif won is not None and not 0 < won.expires <= passed_us:
            return f"hides {won}, which has not expired everywhere by {passed_us}"
        for write in live:
            if hidden := self._given_up.hides(write, cuts, passed_us=passed_us):
                return f"replaces {write}, the delete of {hidden}, which may return"
        return ""

    def look(self) -> None:
        """
        Check that no replica takes a write for stable (confirmed by all members) while
        it lacks an earlier write of that key.
        """
        for process in self._cluster.processes:
            if process.node.replica.holds_all:
                self._look_at(process)

    def _look_at(self, process: Process) -> None:
        node = process.node
        mine = node.replica.durable.vv
        reports = [node.replica_set.of(peer).report for peer in node.members.peers]
        seen = (mine, *reports)
        last = self._seen.get(process.boot_id, ())
        if len(last) == len(seen) and all(map(is_, last, seen)):
            return
        self._seen[process.boot_id] = seen
        stable = node.compactor.stable
        if leq(stable, self._stable_at.get(process.boot_id, {})):
            return
        self._stable_at[process.boot_id] = stable
        now = self._cluster.clock.seconds()
        if alone := self._timeline.find((Cause.NOT_ADDED,), since=now, node=node.me):
            self._verdicts.judges("stability", alone)
            return
        for writes in self._oracle.by_key.values():
            lacked: Write | None = None
            excuse = None
            for write in writes:  # In the order in which they were made.
                if lacked is None and not covered(write, mine):
                    if late := self._late.excuse(write.dot):
                        excuse = late if self._exists(write.dot) else excuse
                    elif self._exists(write.dot):
                        lacked = write
                assert lacked is None or not covered(write, stable), (
                    f"{write} is stable at {node.me}, which lacks {lacked}"
                )
            self._verdicts.judges("stability", excuse)

    def look_who_serves(self) -> None:
        """
        Check that a replica which begins to serve has caught up.

        It must have all writes that all replicas had when it was promoted.  A view
        change promotes a node at the moment of the change, even if the node hears of it
        later.
        """
        low: VersionVector | None = None
        by_view, now = self._note_views(), self._cluster.clock.seconds()
        # Until it is added, a node is a store of its own.
        alone = self._timeline.touched(Cause.NOT_ADDED, since=now)
        for process in self._cluster.processes:
            node = process.node
            # Use the role at the last gossip round: the present one changes with the
            # members believed alive.
            if not node.standing.was_replica:
                self._owed.pop(process.boot_id, None)
                self._first_owed.pop(process.name, None)
                self._served.pop(process.disk, None)
                self._serving.discard(process.boot_id)
                continue
            if process.boot_id not in self._owed:
                self._promoted_at[process.boot_id] = now
                due = by_view.get(process.boot_id)
                self._owed[process.boot_id] = due = (
                    self._common() if due is None else due
                )
                self._first_owed.setdefault(process.name, (process.boot_id, due))
            if node.standing.level is not Standing.SERVING:
                self._serving.discard(process.boot_id)
                continue
            vv = node.replica.durable.vv
            if process.name not in alone and (low is None or not leq(low, vv)):
                low = vv if low is None else meet(low, vv)
            if process.boot_id not in self._serving:
                self._serving.add(process.boot_id)
                self._check_caught_up(process)
            self._served[process.disk] = vv
        if low is not None:
            self._last_served_at = now
            if not leq(low, self._settled):
                self._settled = joined(self._settled, low)

    def _check_caught_up(self, process: Process) -> None:
        owed, vv = self._owed[process.boot_id], process.node.replica.durable.vv
        if process.node.members.view:
            # Later replicas may catch up with this one.
            self._settled = meet(self._settled, vv)
        if not owed:
            return
        due, excuse = owed, self._excuse_for_missing(process, owed)
        if excuse and (own := self._served.get(process.disk)):
            # A replica that has only restarted is itself one of "all replicas".
            due, excuse = meet(owed, own), None
        if due and self._verdicts.judges("stability: catching up", excuse):
            assert leq(due, vv), (
                f"{process.name} serves with {vv}, but all replicas had {due}"
            )
        if not leq(owed, vv):
            self._owed = {one: meet(its, vv) for one, its in self._owed.items()}

    def _excuse_for_missing(
        self, process: Process, owed: VersionVector
    ) -> Cause | None:
        """
        Return the fault, if any, that excuses a new replica for serving without the
        writes ``owed``, which it had to catch up with.
        """
        since = self._promoted_at[process.boot_id] - SETTLED_S
        find = self._timeline.find
        excuse = find(_APART, since=since, node=process.name)
        excuse = excuse or find((Cause.TWIN,), since=since)
        alone = self._timeline.touched(Cause.NOT_ADDED, since=self._timeline.now)
        has_source = any(
            one is not process
            and one.name not in alone
            and one.boot_id in self._serving
            and leq(owed, one.node.replica.durable.vv)
            for one in self._cluster.processes
        )
        unreached = find(_UNREACHED, since=since)
        if not has_source or unreached:
            excuse = excuse or find(_GONE, since=since)
            # The disk of the last serving replica may have been lost long ago.
            excuse = excuse or find(_LOSSES, since=self._last_served_at)
        boot_id, first_owed = self._first_owed.get(
            process.name, (process.boot_id, owed)
        )
        vv = process.node.replica.durable.vv
        if boot_id != process.boot_id and leq(first_owed, vv):
            excuse = excuse or unreached
        return excuse

    def _common(self) -> VersionVector:
        """
        Return the version vector of the writes that every current replica has or is
        catching up with; a node that becomes a replica now must get them, too.
        """
        # A new replica may catch up with one that has only just caught up itself.
        least = [
            joined(self._owed[one.boot_id], one.node.replica.durable.vv)
            for one in self._cluster.processes
            if one.boot_id in self._owed
        ]
        return reduce(meet, least, self._settled)

    def _note_views(self) -> dict[int, VersionVector]:
        """
        Find the processes whose view (list of members) has changed since the last
        check.  Return, by boot id, the writes that each must catch up with if that view
        makes it a replica.
        """
        owed = {}
        for process in self._cluster.processes:
            view = process.node.members.view
            if view not in self._owed_by:
                self._owed_by[view] = self._common()
            if self._views.setdefault(process.boot_id, view) is not view:
                self._views[process.boot_id] = view
                owed[process.boot_id] = self._owed_by[view]
        return owed
