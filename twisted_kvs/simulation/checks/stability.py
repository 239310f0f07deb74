"""
Checks that compaction changes no winner, and that a new replica serves no old data.

* A write that is stable at a replica (all members have reported it) was made before
  every write of the same key that the replica lacks.  This is what makes it safe to
  forget history.  It is checked when a replica computes its stable vector, so that a
  report which promises too much is found at once, and not only if it leads to a wrong
  winner.
* A seal, the tombstone that compaction writes, comes after the writes that its node has
  and no others, and hides no value.
* A node that begins to serve has the writes that all replicas had when it was promoted.
  To serve is to answer as a replica that has caught up.  A replica that restarts and
  reaches no peer needs only those of these writes that it had before the restart.

Compaction need not wait for a write that a wrong clock has dated before an earlier
delete of its key.

Rules: R9, delete; R12, stable; R15, roles.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import reduce
from operator import is_

from attrs import define

from twisted_kvs.core.causality import Dot, Name, VersionVector, actor_name, leq, meet
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.core.versions import Version
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import SETTLED_S
from twisted_kvs.simulation.model.oracle import (
    Write,
    covered,
    earlier_than,
    joined,
    shown_of,
)
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.disk import SimulatedDisk

from .applied_batch import AppliedBatch
from .crdts import CrdtChecks
from .facts import Facts

_NOT_MEMBER = (Cause.REMOVED, Cause.NOT_ADDED)
"""With these causes a new replica is no member, so no other node waits for it."""
_GONE = (Cause.LOST_DISK, Cause.DOWN, Cause.REMOVED)
"""With these causes the replicas that had a write may be gone."""
_UNREACHED = (Cause.BLOCKED, Cause.LOST_MESSAGE, Cause.STALL, Cause.PAUSE, Cause.SPLIT)
"""With these causes a new replica may not reach the remaining replicas."""


@define(eq=False, repr=False, slots=False)
class StabilityChecks:
    """Checks stable vectors, seals, and replicas that begin to serve."""

    _facts: Facts
    _exists: Callable[[Dot], bool]
    """Whether a write is still on a disk or in a running process."""
    _crdts: CrdtChecks

    def __attrs_post_init__(self) -> None:
        self._cluster, self._oracle = self._facts.cluster, self._facts.oracle
        self._timeline, self._verdicts = self._facts.timeline, self._facts.verdicts
        self._backdated: set[Dot] = set()
        self._stable_at: dict[int, VersionVector] = {}
        """By boot id: what was stable at the last check."""
        self._last_inputs: dict[int, tuple[VersionVector | None, ...]] = {}
        """By boot id: the version vector and the peers' reports at the last check.
        Nodes replace these and never modify them, so they are compared by identity."""
        self._at_all_replicas: VersionVector = {}
        """What all serving replicas have had at the same moment."""
        self._owed: dict[int, VersionVector] = {}
        """By boot id: the writes that a new replica must get before it serves."""
        self._first_owed: dict[Name, tuple[int, VersionVector]] = {}
        """The boot id of each node's first process as a new replica, and the writes
        that it had to get.  These still count if the node restarts."""
        self._served_vv: dict[SimulatedDisk, VersionVector] = {}
        """What each disk had when its replica last served, and so has after a
        restart."""
        self._promoted_at: dict[int, float] = {}
        self._serving: set[int] = set()
        self._last_served_at = 0.0
        """When the cluster last had a serving replica.  A disk lost since then may
        excuse a new replica for lacking writes."""
        self._views: dict[int, View] = {}
        """By boot id: the view at the last check."""
        self._owed_by_view: dict[View, VersionVector] = {}
        """What all replicas had when each view was made, which its new replicas
        must get."""

    def on_version(self, write: Write) -> None:
        """
        Record whether a wrong clock has dated a new write before an earlier delete.
        """
        for other in self._oracle.by_key[write.key]:
            is_later = other.value is None and other.ts > write.ts >= 0
            if is_later and not covered(other, write.past):
                for name in actor_name(write.actor), actor_name(other.actor):
                    if self._timeline.has_happened(Cause.WRONG_CLOCK, name):
                        self._backdated.add(write.dot)

    def excuse(self, key: str, known: VersionVector) -> Cause | None:
        """Return why compaction may have changed which version of a key wins."""
        live = self._oracle.live
        writes = (*live(key, known), *live(key, known, seals=False))
        is_late = any(write.dot in self._backdated for write in writes)
        return Cause.WRONG_CLOCK if is_late else None

    def check_seal(self, name: Name, seal: Version) -> None:
        """Check that a seal which a node is about to store hides no value."""
        if seal.dot in self._oracle.evictions:
            return  # See ``evictions.py``.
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
            live = self._oracle.live(seal.key, earlier_than(seal))
            if seal.key in self._oracle.crdt_keys:
                hidden_dots = self._crdts.hidden_by(seal, live, passed_us)
                assert not hidden_dots, f"{seal} hides {hidden_dots}"
            elif winner := shown_of(live):
                assert 0 < winner.expires <= passed_us, (
                    f"{seal} hides {winner}, which has not expired by {passed_us}"
                )

    def demand_not_reported(self, applied: AppliedBatch) -> None:
        """
        Check that a long step's node has reported no write that the step did not see.

        Such a write could become stable, and the step would then write concurrently
        with it.
        """
        writer = applied.process
        had = writer.node.replica.applied.vv
        reports = [writer.node.replication.compactor.stable] + [
            other.node.replication.replica_set.of(writer.name).report or {}
            for other in self._cluster.processes
            if writer.name in other.node.members.peers
            if other.node.members.peer(writer.name).boot_id == writer.boot_id
        ]
        for write in [
            w for key in applied.long_versions for w in self._oracle.by_key[key]
        ]:
            if write.ts >= 0 and covered(write, had) and not covered(write, applied.vv):
                assert not any(covered(write, one) for one in reports), (
                    f"{writer.name} has reported {write}, and now writes beside it"
                )

    def on_time_step(self) -> None:
        """Check that no write is stable at a replica that lacks an earlier one."""
        for process in self._cluster.processes:
            if process.node.replica.holds_all:
                self._check_stable(process)

    def _check_stable(self, process: Process) -> None:
        node = process.node
        own_vv = node.replica.durable.vv
        reports = [
            node.replication.replica_set.of(peer).report for peer in node.members.peers
        ]
        inputs = (own_vv, *reports)
        last = self._last_inputs.get(process.boot_id, ())
        if len(last) == len(inputs) and all(map(is_, last, inputs)):
            return
        self._last_inputs[process.boot_id] = inputs
        stable = node.replication.compactor.stable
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
                if not (lacked or covered(write, own_vv)) and self._exists(write.dot):
                    if write.dot in self._backdated:
                        excuse = Cause.WRONG_CLOCK
                    else:
                        lacked = write
                assert lacked is None or not covered(write, stable), (
                    f"{write} is stable at {node.me}, which lacks {lacked}"
                )
            self._verdicts.judges("stability", excuse)

    def check_new_serving(self) -> None:
        """
        Check that a replica which begins to serve has caught up.

        It must have all writes that all replicas had when it was promoted.  A view
        change promotes a node at the moment of the change, even if the node hears of it
        later.
        """
        common: VersionVector | None = None
        by_view, now = self._owed_after_view_change(), self._cluster.clock.seconds()
        # Leave out the nodes that are not added yet: each is a cluster of its own.
        alone = self._timeline.affected_nodes(Cause.NOT_ADDED, since=now)
        for process in self._cluster.processes:
            node = process.node
            # Use the role at the last gossip round: the present one changes with the
            # members believed alive.
            if not node.replication.standing.was_replica:
                self._owed.pop(process.boot_id, None)
                self._serving.discard(process.boot_id)
                if not self._has_only_restarted(process):
                    self._first_owed.pop(process.name, None)
                    self._served_vv.pop(process.disk, None)
                continue
            if process.boot_id not in self._owed:
                self._promoted_at[process.boot_id] = now
                required = by_view.get(process.boot_id)
                self._owed[process.boot_id] = required = (
                    self._common() if required is None else required
                )
                self._first_owed.setdefault(process.name, (process.boot_id, required))
            if node.replication.standing.level is not Standing.SERVING:
                self._serving.discard(process.boot_id)
                continue
            vv = node.replica.durable.vv
            if process.name not in alone and (common is None or not leq(common, vv)):
                common = vv if common is None else meet(common, vv)
            if process.boot_id not in self._serving:
                self._serving.add(process.boot_id)
                self._check_caught_up(process)
            self._served_vv[process.disk] = vv
        if common is not None:
            self._last_served_at = now
            if not leq(common, self._at_all_replicas):
                self._at_all_replicas = joined(self._at_all_replicas, common)

    def _has_only_restarted(self, process: Process) -> bool:
        """
        Return whether a proxy has served until its restart, and is a proxy only because
        it presumes a member alive of which it has not heard since.
        """
        members = process.node.members
        return (
            process.disk in self._served_vv
            and process.boot_id not in self._promoted_at
            # Accept a new replica, too: its role changes only in the next gossip round.
            and (
                members.is_replica or members.liveness.presumes_any(members.replicas())
            )
        )

    def _check_caught_up(self, process: Process) -> None:
        owed, vv = self._owed[process.boot_id], process.node.replica.durable.vv
        if process.node.members.view:
            # Demand no more of later replicas: they may catch up from this one.
            self._at_all_replicas = meet(self._at_all_replicas, vv)
        if not owed:
            return
        required, excuse = owed, self._excuse_for_missing(process, owed)
        if excuse and (own := self._served_vv.get(process.disk)):
            # Still demand what a restarted replica had: it was one of "all replicas".
            required, excuse = meet(owed, own), None
        if required and self._verdicts.judges("stability: catching up", excuse):
            assert leq(required, vv), (
                f"{process.name} serves with {vv}, but all replicas had {required}"
            )
        if not leq(owed, vv):
            self._owed = {one: meet(vector, vv) for one, vector in self._owed.items()}

    def _excuse_for_missing(
        self, process: Process, owed: VersionVector
    ) -> Cause | None:
        """Return the excuse, if any, for a new replica that serves without ``owed``."""
        since = self._promoted_at[process.boot_id] - SETTLED_S
        find = self._timeline.find
        excuse = find(_NOT_MEMBER, since=since, node=process.name)
        alone = self._timeline.affected_nodes(Cause.NOT_ADDED, since=self._timeline.now)
        has_source = any(
            other is not process
            and other.name not in alone
            and other.boot_id in self._serving
            and leq(owed, other.node.replica.durable.vv)
            for other in self._cluster.processes
        )
        unreached = find(_UNREACHED, since=since)
        if not has_source or unreached:
            excuse = excuse or find(_GONE, since=since)
            # The disk of the last serving replica may have been lost long ago.
            excuse = excuse or find([Cause.LOST_DISK], since=self._last_served_at)
        if unreached:
            # Excuse an old disk: without peers, a node cannot tell that its disk is
            # old.
            excuse = excuse or find([Cause.OLD_DISK], since=since, node=process.name)
        boot_id, first_owed = self._first_owed.get(
            process.name, (process.boot_id, owed)
        )
        vv = process.node.replica.durable.vv
        if boot_id != process.boot_id and leq(first_owed, vv):
            excuse = excuse or unreached
        return excuse

    def _common(self) -> VersionVector:
        """Return what every replica has or must get; a new replica needs it, too."""
        # Demand no more than each replica owes or has: a new replica may catch up from
        # a replica that has only just caught up itself.
        least = [
            joined(self._owed[process.boot_id], process.node.replica.durable.vv)
            for process in self._cluster.processes
            if process.boot_id in self._owed
        ]
        return reduce(meet, least, self._at_all_replicas)

    def _owed_after_view_change(self) -> dict[int, VersionVector]:
        """Return by boot id what each process with a new view must get if promoted."""
        owed = {}
        for process in self._cluster.processes:
            view = process.node.members.view
            if self._views.get(process.boot_id) is view:
                continue
            if view not in self._owed_by_view:
                self._owed_by_view[view] = self._common()
            if self._views.setdefault(process.boot_id, view) is not view:
                self._views[process.boot_id] = view
                owed[process.boot_id] = self._owed_by_view[view]
        return owed
